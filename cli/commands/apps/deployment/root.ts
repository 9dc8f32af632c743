import { RootAccess } from "../../../../agent/node/root_access.ts";
import { apiEndpoint, sshDestination, TOKEN_FILE } from "../../../client/mod.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import type { Deployment } from "./deployment.ts";

/** A command that changes an application, and that root may be running on a node. */
export interface RootCommand extends Pick<Deployment, "io"> {
  options: ClientOptions;
  project: { application: { name: string } };
}

/**
 * Whether the command runs as root on a node: it calls this machine's running agent, using the token from the
 * agent's data directory.
 */
export function isRootOnNode({ options, io }: Pick<Deployment, "options" | "io">): boolean {
  if (options.token !== undefined || sshDestination(options) !== undefined) return false;
  if (!apiEndpoint(options, io).isLocal) return false;
  try {
    return hasOwnToken({ options, io });
  } catch {
    return false; // The agent's token file could not be read. Only root can open it.
  }
}

/**
 * Returns an object through which the command directly accesses the agent's data directory on behalf of the
 * application. Returns undefined unless the command runs as root on the node; see {@linkcode isRootOnNode}.
 */
export function rootAccess(
  { project, options, io }: RootCommand,
): RootAccess | undefined {
  return isRootOnNode({ options, io })
    ? new RootAccess(options.dataDir, project.application.name)
    : undefined;
}

/**
 * Whether the command calls the agent on this machine, as any user. A local tunnel to another machine does
 * not count, because there is no data directory here.
 */
export function isOnNode({ options, io }: Pick<Deployment, "options" | "io">): boolean {
  if (sshDestination(options) !== undefined || !apiEndpoint(options, io).isLocal) return false;
  try {
    return hasOwnToken({ options, io });
  } catch (error) {
    return error instanceof Deno.errors.PermissionDenied;
  }
}

/**
 * Whether a running agent uses the token file in the data directory. Throws if the user cannot open the file.
 */
function hasOwnToken({ options, io }: Pick<Deployment, "options" | "io">): boolean {
  const path = `${options.dataDir}/${TOKEN_FILE}`;
  return io.readTextFile(path) !== "" && io.isLocked(path);
}
