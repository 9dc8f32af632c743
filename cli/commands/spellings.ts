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
  "members": "node list",
  "nodes": "node list",
  "rmi": "image rm",
  "status": "check",
  "volume move": '"hypercore move ID --to NODE", which moves a workload with its volumes',
  ...inGroup("gossip", ["force-leave", "keygen", "keys", "query", "reachability", "rtt"]),
  ...inGroup("node", ["info", "cordon", "uncordon", "drain", "join", "leave"]),
}));

/**
 * Returns the command to suggest for an unknown subcommand of `parent`, or undefined if there is no
 * suggestion.
 */
export function suggestedCommand(parent: CommandUnknownOpts, word: string): string | undefined {
  return OTHER_NAMES.get(parent.parent === null ? word : `${parent.name()} ${word}`);
}

function inGroup(group: string, names: readonly string[]): Record<string, string> {
  return Object.fromEntries(names.map((name) => [name, `${group} ${name}`]));
}
