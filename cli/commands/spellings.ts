import type { EventEmitter } from "node:events";
import { type CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { onlyFlag } from "../options/settings.ts";

const COMMAND_ALIASES = new Map([["list", "ls"], ["remove", "rm"]]);
/** Maps Hypercore's flags to Docker's names for them, which are accepted as aliases. */
const FLAG_ALIASES = new Map([
  ["--cpu", "cpus"],
  ["--mem", "memory"],
  ["--grace", "timeout"],
  ["--stdin", "interactive"],
  ["--no-tty", "no-TTY"],
]);

/**
 * Maps each top-level command of version 0.4.0 that is now a subcommand to its current spelling. The old
 * spelling still works, but is hidden.
 */
export const MOVED_COMMANDS: ReadonlyMap<string, string> = new Map([
  ["members", "node list"],
  ...["info", "cordon", "uncordon", "drain", "join", "leave", "join-token", "identity", "attest"]
    .map((name) => [name, `node ${name}`] as const),
  ["backups", "backup list"],
  ...["restore", "acknowledge", "offsite", "recover"].map((name) => [name, `backup ${name}`] as const),
]);

/**
 * Returns the name by which a subcommand is called today. This differs from `name` only for top-level
 * commands that have since been moved into a command group.
 */
export function currentSpelling(parent: Pick<CommandUnknownOpts, "parent">, name: string): string {
  return parent.parent === null ? MOVED_COMMANDS.get(name) ?? name : name;
}

/** Adds the standard aliases, such as `ls` for `list` and Docker's flag names, to all commands in a tree. */
export function addSpellings(command: CommandUnknownOpts): void {
  const alias = COMMAND_ALIASES.get(command.name());
  // At the top level, `ls` lists applications, as in Compose.
  if (alias !== undefined && (alias !== "ls" || command.parent?.parent)) command.alias(alias);
  for (const option of [...command.options]) {
    const name = FLAG_ALIASES.get(option.long ?? "");
    if (name === undefined) continue;
    option.description += `; also --${name}`;
    command.addOption(onlyFlag(new Option(option.required ? `--${name} <value>` : `--${name}`).hideHelp()));
    // Forward the alias's value to the original option. Commander sets an option by emitting an event, and
    // the cast is needed because its types omit `emit`.
    command.on(
      `option:${name}`,
      (value) => (command as unknown as EventEmitter).emit(`option:${option.name()}`, value),
    );
  }
  command.commands.forEach(addSpellings);
}

/** Maps command names that users know from Docker, Kubernetes or Serf to the Hypercore command to suggest. */
const OTHER_NAMES = new Map(Object.entries({
  "compose": "the command without 'compose', such as 'hypercore up'",
  "delete": "remove",
  "describe": "inspect",
  "event": "events, or gossip event",
  "get": "list",
  "load": "image load",
  "nodes": "node list",
  "rmi": "image rm",
  "status": "check",
  "volume move": '"hypercore move ID --to NODE", which moves a workload with its volumes',
  ...Object.fromEntries(
    ["force-leave", "keygen", "keys", "query", "reachability", "rtt"].map((name) => [name, `gossip ${name}`]),
  ),
}));

/**
 * Returns the command to suggest for an unknown subcommand of `parent`, or undefined if there is no
 * suggestion.
 */
export function suggestedCommand(parent: CommandUnknownOpts, word: string): string | undefined {
  return OTHER_NAMES.get(parent.parent === null ? word : `${parent.name()} ${word}`);
}
