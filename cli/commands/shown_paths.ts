/** Makes the commands that pass on the agents' sentences show each managed directory by its path, and not by the name of its volume. */

import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { withDirectoryPaths } from "../../agent/spec/home/directory_names.ts";
import type { Io } from "../io.ts";
import type { ClientOptions } from "../options/mod.ts";

/** Their output is prose, or has volumes only in the last column of a table. Those of version 0.4.0 have no group. */
const COMMANDS = new Set([
  "apps",
  "backup",
  "check",
  "drain",
  "move",
  ...["acknowledge", "create", "recover", "restore"].flatMap((name) => [name, `backup ${name}`]),
  ...["drain", "lost", "remove"].map((name) => `node ${name}`),
]);
/** The name of a managed directory's volume, with its application as the first group. */
const VOLUME = /(?<![\w.-])([a-z0-9-]+)\.[\w.-]+--node/g;
/** Timeout for looking up the paths of an application, milliseconds. */
const LOOKUP_MS = 2_000;

/** Returns the members of `io` that a command uses instead of the given ones; none for other commands, and with `--json`. */
export function showingPaths(command: CommandUnknownOpts, io: Io): Partial<Io> {
  const group = command.parent?.parent ? `${command.parent.name()} ` : "";
  const options = () => command.opts() as unknown as ClientOptions & { json?: true };
  if (!COMMANDS.has(group + command.name()) || options().json) return {};
  const lookups = new Map<string, Promise<[string, string][]>>();
  const shown = async (text: string) => {
    const found = Array.from(
      text.matchAll(VOLUME),
      ([, application]) =>
        lookups.getOrInsertComputed(application, () => pathsOf(application, { options: options(), io })),
    );
    return withDirectoryPaths(text, Object.fromEntries((await Promise.all(found)).flat()));
  };
  // A text that needs a lookup must not be overtaken by a later one.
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

/** Returns pairs of a volume's name and its path. Returns none if the call fails, as for a token with the role `read`: the names work too. */
async function pathsOf(
  application: string,
  { options, io }: { options: ClientOptions; io: Io },
): Promise<[string, string][]> {
  const { connectApi } = await import("../client/mod.ts");
  const { AppService } = await import("../../proto/gen/hypercore/v1/app_pb.ts");
  // A warning of the agent would wait for the text that is being looked up.
  const api = connectApi(options, { ...io, err: () => Promise.resolve() });
  const known = await api.client(AppService).getFolders({ application }, { timeoutMs: LOOKUP_MS }).catch(
    () => {},
  );
  const { volumes = [], outdated = {} } = known?.folders ?? {};
  return volumes.filter(({ volume }) => !Object.hasOwn(outdated, volume)).map((
    { volume, path },
  ) => [volume, path]);
}
