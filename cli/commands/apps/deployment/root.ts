import { RootAccess } from "../../../../agent/node/root_access.ts";
import { apiEndpoint, sshDestination, TOKEN_FILE } from "../../../client/mod.ts";
import type { Deployment } from "./deployment.ts";

/** Reports whether the command calls the running agent of this machine with the token in its data directory. */
export function isRootOnNode({ options, io }: Pick<Deployment, "options" | "io">): boolean {
  if (options.token !== undefined || sshDestination(options) !== undefined) return false;
  if (!apiEndpoint(options, io).isLocal) return false;
  try {
    return hasOwnToken({ options, io });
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

/** Reports whether the command calls the agent of this machine, whoever runs it. A tunnel to another machine has no data directory. */
export function isOnNode({ options, io }: Pick<Deployment, "options" | "io">): boolean {
  if (sshDestination(options) !== undefined || !apiEndpoint(options, io).isLocal) return false;
  try {
    return hasOwnToken({ options, io });
  } catch (error) {
    return error instanceof Deno.errors.PermissionDenied;
  }
}

/** Reports whether an agent runs with the token in the data directory. Throws if the user cannot open that. */
function hasOwnToken({ options, io }: Pick<Deployment, "options" | "io">): boolean {
  const path = `${options.dataDir}/${TOKEN_FILE}`;
  return io.readTextFile(path) !== "" && io.isLocked(path);
}
