/**
 * Handles a project directory that was converted to a volume (a managed directory) while that volume is
 * unavailable, so that the Compose files cannot be read. The placeholder mount at that path still identifies
 * the application.
 */

import { resolve } from "node:path";
import { hasProc } from "../../runtime/lib/processes.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { connectApi } from "../client/mod.ts";
import { enteredDirectory } from "../compose/managed_directories.ts";
import type { ComposeInput } from "../compose/types.ts";
import { CommandError } from "../exit.ts";
import type { Io } from "../io.ts";
import type { ClientOptions } from "../options/mod.ts";
import { printable } from "../output/mod.ts";
import { type ManagedMount, managedMounts } from "../../runtime/volumes/mount_table.ts";

/** Returns the managed directory that contains the Compose files, if its volume is currently unavailable. */
export function awayDirectory(
  { files, projectDirectory, cwd }: Pick<ComposeInput, "files" | "projectDirectory" | "cwd">,
): ManagedMount | undefined {
  if (!hasProc()) return undefined;
  return enteredDirectory(
    resolve(cwd, files.at(0) ?? projectDirectory ?? "."),
    managedMounts().filter(({ live }) => !live),
  );
}

/**
 * Throws a {@linkcode CommandError} if the Compose files are in a managed directory whose volume is
 * unavailable. The message says where the files are.
 */
export async function requireFilesHere(
  input: ComposeInput,
  { options, io }: { options: ClientOptions; io: Io },
): Promise<void> {
  const away = awayDirectory(input);
  if (away === undefined) return;
  const { path, application } = away;
  const action = `Cannot read the managed directory ${printable(path, Infinity)}`;
  const { AppService } = await import("../../proto/gen/hypercore/v1/app_pb.ts");
  const api = connectApi(options, io);
  const { home, nodeId } = await api.client(AppService).getFolders({ application }).catch(
    api.failure(action),
  );
  const own = home?.nodeId === nodeId ? home.folders.find(({ folder }) => folder!.path === path) : undefined;
  const reason = own !== undefined
    ? own.absence || "its volume is not mounted yet; try again"
    : `it is no longer the project directory of "${application}"${
      home ? `, whose home node is ${home.node}` : ""
    }; ` +
      `"${commandLine`hypercore checkout ${application} ${path}`}" moves the project back here, and "${commandLine`hypercore volume remove ${path}`}" deletes only this unused path`;
  throw new CommandError(`${action}: ${printable(reason, Infinity)}`);
}
