import { RootAccess } from "../../../../agent/node/root_access.ts";
import { apiEndpoint, sshDestination, TOKEN_FILE } from "../../../client/mod.ts";
import type { Deployment } from "../deployment.ts";

/** Reports whether the command calls the running agent of this machine with the token in its data directory. */
export function isRootOnNode({ options, io }: Pick<Deployment, "options" | "io">): boolean {
  if (options.token !== undefined || sshDestination(options) !== undefined) return false;
  if (!apiEndpoint(options, io).isLocal) return false;
  try {
    const token = `${options.dataDir}/${TOKEN_FILE}`;
    return io.readTextFile(token) !== "" && io.isLocked(token);
  } catch {
    return false; // only root can open it
  }
}

/** Returns undefined unless {@linkcode isRootOnNode}. */
export function rootAccess(
  { project, options, io }: Pick<Deployment, "project" | "options" | "io">,
): RootAccess | undefined {
  return isRootOnNode({ options, io })
    ? new RootAccess(options.dataDir, project.application.name)
    : undefined;
}
