import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import type { Io } from "../io.ts";
import type { ClientOptions } from "../options/mod.ts";
import type { VolumeAliases } from "./volume_aliases.ts";

/** Commands that report on volumes in prose. Those that pass data through, such as `logs` and `exec`, must not be here. */
const COMMANDS =
  /^(acknowledge|apps|backups?|check|deploy|down|drain|events|move|node lost|node remove|offsite \w+|recover|remove|restart|restore|rollback|scale|start|up|update|volume (?!inspect)\w+)$/;

/**
 * Returns an `io` that shows volumes by their aliases (agent/spec/volume_alias.ts), once `begin` was called with a command that
 * reports on volumes. Nothing is loaded or looked up until a text names such a volume. JSON output stays as it is.
 */
export function aliasedOutput(io: Io): { io: Io; begin(command: CommandUnknownOpts): Promise<void> } {
  let load: (() => Promise<VolumeAliases>) | undefined;
  let aliases: Promise<VolumeAliases> | undefined;
  let previous: Promise<unknown> | undefined;
  const writer = <Text>(write: (text: Text | string) => Promise<void>) => (text: Text) => {
    if (typeof text === "string" && /slot-|\.[\w-]*-[0-9a-f]{8}\b/.test(text)) aliases ??= load?.();
    if (aliases === undefined) return write(text);
    // A later text must not overtake one that waits for a lookup.
    const written = Promise.all([aliases, previous]).then(async ([known]) =>
      write(typeof text === "string" ? await known.replaceIn(text) : text)
    );
    previous = Promise.allSettled([written]);
    return written;
  };
  return {
    io: {
      ...io,
      out: writer((text) => io.out(text)),
      err: writer((text) => io.err(text)),
      status: io.status && writer(io.status),
    },
    async begin(command) {
      const options = command.opts() as unknown as ClientOptions & { json?: true; volumes?: true };
      const name = command.parent?.parent ? `${command.parent.name()} ${command.name()}` : command.name();
      if (options.json || !COMMANDS.test(name)) return;
      load = async () =>
        new (await import("./volume_aliases.ts")).VolumeAliases(command.args, { options, io });
      // After the removal, nothing tells whose the deleted volumes were.
      if (options.volumes) await (await (aliases = load())).readWorkloads();
    },
  };
}
