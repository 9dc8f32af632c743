/**
 * Rewrites agent messages in the output of some commands, so that each managed directory is shown by its path
 * instead of its volume name.
 */

import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { MANAGED_VOLUME, withDirectoryPaths } from "../../runtime/lib/wording/directory_names.ts";
import type { Io } from "../io.ts";
import type { ClientOptions } from "../options/mod.ts";

/**
 * The commands in whose output the volume names of managed directories are replaced with the directories'
 * paths. A replacement cannot break the layout, because these commands print prose or have volumes only in a
 * table's last column.
 */
const COMMANDS = new Set([
  "apps",
  "backup",
  "check",
  "move",
  ...["acknowledge", "create", "recover", "restore"].map((name) => `backup ${name}`),
  ...["drain", "lost", "remove"].map((name) => `node ${name}`),
]);
/** Timeout for looking up the paths of an application's managed directories, in milliseconds. */
const LOOKUP_MS = 2_000;

/**
 * Returns replacements for the output functions of `io`. They print the path of a managed directory wherever
 * the text has the name of its volume. Returns none for commands outside `COMMANDS`, or with `--json`.
 */
export function showingPaths(command: CommandUnknownOpts, io: Io): Partial<Io> {
  const group = command.parent?.parent ? `${command.parent.name()} ` : "";
  const options = () => command.opts() as unknown as ClientOptions & { json?: true };
  if (!COMMANDS.has(group + command.name()) || options().json) return {};
  const lookups = new Map<string, Promise<[string, string][]>>();
  const shown = async (text: string) => {
    const found = Array.from(
      text.matchAll(MANAGED_VOLUME),
      ([, application]) =>
        lookups.getOrInsertComputed(application, () => pathsOf(application, { options: options(), io })),
    );
    return withDirectoryPaths(text, Object.fromEntries((await Promise.all(found)).flat()));
  };
  // Write the texts one at a time, so that they stay in order even if one has to wait for a lookup of
  // directory paths.
  let previous: Promise<unknown> = Promise.resolve();
  const inTurn = (write: (text: string) => Promise<void>, text: string) => {
    const written = previous.then(() => shown(text)).then(write);
    previous = written.catch(() => {});
    return written;
  };
  const { out, err, status } = io;
  return {
    out: (data) => typeof data === "string" ? inTurn(out, data) : out(data),
    err: (data) => typeof data === "string" ? inTurn(err, data) : err(data),
    status: status && ((text) => inTurn(status, text)),
  };
}

/**
 * Returns pairs of volume name and path for an application's managed directories. Returns none if the call
 * fails, as it does for a token with the role `read`; the volume names are then shown instead.
 */
async function pathsOf(
  application: string,
  { options, io }: { options: ClientOptions; io: Io },
): Promise<[string, string][]> {
  const { connectApi } = await import("../client/mod.ts");
  const { AppService } = await import("../../proto/gen/hypercore/v1/app_pb.ts");
  // Discard the agent's warnings. Output is written in order, and earlier output is waiting for this lookup,
  // so printing a warning here would deadlock.
  const api = connectApi(options, { ...io, err: () => Promise.resolve() });
  const known = await api.client(AppService).getFolders({ application }, { timeoutMs: LOOKUP_MS }).catch(
    () => {},
  );
  const { volumes = [], outdated = {} } = known?.folders ?? {};
  return volumes.filter(({ volume }) => !Object.hasOwn(outdated, volume)).map((
    { volume, path },
  ) => [volume, path]);
}
