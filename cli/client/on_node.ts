/** Tells whether a command runs on the node whose agent it calls. */

import type { Io } from "../io.ts";
import type { ClientOptions } from "../options/mod.ts";
import { apiEndpoint, sshDestination, TOKEN_FILE } from "./mod.ts";

interface Caller {
  options: ClientOptions;
  io: Io;
}

/**
 * Whether the command runs as root on a node: it calls this machine's running agent, using the token from the
 * agent's data directory.
 */
export function isRootOnNode({ options, io }: Caller): boolean {
  if (options.token !== undefined || sshDestination(options) !== undefined) return false;
  if (!apiEndpoint(options, io).isLocal) return false;
  try {
    return hasOwnToken({ options, io });
  } catch {
    return false; // The agent's token file could not be read. Only root can open it.
  }
}

/**
 * Whether the command calls the agent on this machine, as any user. A local tunnel to another machine does
 * not count, because there is no data directory here.
 */
export function isOnNode({ options, io }: Caller): boolean {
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
function hasOwnToken({ options, io }: Caller): boolean {
  const path = `${options.dataDir}/${TOKEN_FILE}`;
  return io.readTextFile(path) !== "" && io.isLocked(path);
}
