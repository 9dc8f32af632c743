import type { Command, CommandUnknownOpts } from "@commander-js/extra-typings";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";

/** Shells with a completion script. */
export type Shell = "bash" | "zsh" | "fish";

/**
 * Kinds of names that `hypercore names` prints for shell completion. Each kind lists the command arguments that accept its names,
 * as written in the help text: `id` for `<id>`.
 */
const NAME_KINDS = {
  workloads: ["id", "ids"],
  nodes: ["node", "other"],
  images: ["image", "ref"],
  apps: ["app"],
  services: ["services"],
  contexts: ["context"],
} as const;
/** Kind of names that `hypercore names` prints. */
export type NameKind = keyof typeof NAME_KINDS;
/** Command arguments that accept a path, as in the help text: `file` for `<file>`. */
const FILES: readonly string[] = ["file", "files", "dir", "source", "target"];

interface Entry {
  /** Command path without `hypercore`, such as `volume list`; empty for the root. */
  path: string;
  commands: readonly { name: string; description: string }[];
  /** Completion type of the command's arguments: a {@linkcode NameKind} or "files". Undefined if they have no completion. */
  kind?: string;
  flags: readonly { name: string; description: string; takesValue: boolean; kind?: string }[];
}

/** Creates a completion script from the command tree. */
export function completionScript(program: Command, shell: Shell): string {
  const entries = collect(program);
  switch (shell) {
    case "bash":
      return bash(entries);
    case "zsh":
      return `#compdef hypercore\nautoload -U +X bashcompinit && bashcompinit\n${bash(entries)}`;
    case "fish":
      return fish(entries);
  }
}

function collect(command: Command | CommandUnknownOpts, path: string[] = []): Entry[] {
  const children = command.createHelp().visibleCommands(command);
  const entry: Entry = {
    path: path.join(" "),
    commands: children.flatMap((child) =>
      [child.name(), ...child.aliases()].map((name) => ({ name, description: child.description() }))
    ),
    kind: kindOf(command.registeredArguments[0]?.name()),
    flags: command.options.filter((option) => !option.hidden && option.long).map((option) => ({
      name: option.long!,
      description: option.description,
      takesValue: option.required || option.optional,
      kind: kindOf(/<(.*)>/.exec(option.flags)?.[1]),
    })),
  };
  return [
    entry,
    ...children.flatMap((child) =>
      [child.name(), ...child.aliases()].flatMap((name) => collect(child, [...path, name]))
    ),
  ];
}

/**
 * Returns the completion type of an argument or option value: a {@linkcode NameKind} or "files". Returns undefined if it has no
 * completion. `argument` is the name in the help text.
 */
function kindOf(argument = ""): string | undefined {
  if (FILES.includes(argument)) return "files";
  return Object.entries(NAME_KINDS).find(([, names]) => (names as readonly string[]).includes(argument))?.[0];
}

/**
 * Returns the bash completion script. zsh runs it too, so it avoids zsh's reserved variables `path`,
 * `commands` and `words`.
 */
function bash(entries: readonly Entry[]): string {
  const cases = entries.map((entry) => {
    const commands = entry.commands.map(({ name }) => name).join(" ");
    const flags = [...entry.flags.map(({ name }) => name), "--help"].join(" ");
    const values = entry.flags.filter(({ takesValue }) => takesValue).map(({ name, kind = "" }) =>
      `${name}=${kind}`
    ).join(" ");
    return commandLine`    ${entry.path}) kind=${
      entry.kind ?? ""
    } verbs=${commands} flags=${flags}\n      values=${values} ;;`;
  });
  const paths = entries.filter(({ path }) => path !== "").map(({ path }) => commandLine`${path}`).join(" | ");
  return `_hypercore() {
  local line=\${COMP_LINE:0:$COMP_POINT} called= word kind= verbs= flags= values= choices=
  local current=\${line##*[[:space:]]} previous=\${COMP_WORDS[COMP_CWORD-1]}
  for word in "\${COMP_WORDS[@]:1:$((COMP_CWORD-1))}"; do
    case "\${called:+$called }$word" in
      ${paths}) called="\${called:+$called }$word" ;;
    esac
  done
  case $called in
${cases.join("\n")}
  esac
  for word in $(echo "$values"); do
    if [[ $word == "$previous="* ]]; then kind=\${word#*=} verbs=; fi
  done
  COMPREPLY=()
  case $current$kind in
    -*) choices=$flags ;;
    *files) compopt -o filenames 2>/dev/null; COMPREPLY=($(compgen -f -- "$current")); return ;;
    *) choices="$verbs \${kind:+$("\${COMP_WORDS[0]}" names "$kind" 2>/dev/null)}" ;;
  esac
  COMPREPLY=($(compgen -W "$choices" -- "$current"))
  # Bash replaces only the part after the last colon.
  if [[ $current == *:* && \${COMP_WORDBREAKS-} == *:* ]]; then
    COMPREPLY=("\${COMPREPLY[@]#"\${current%"\${current##*:}"}"}")
  fi
}
complete -F _hypercore hypercore
`;
}

function fish(entries: readonly Entry[]): string {
  const lines: string[] = ["complete -c hypercore -f"];
  for (const { path, commands, flags, kind } of entries) {
    const names = commands.map(({ name }) => name).join(" ");
    const condition = path === ""
      ? "__fish_use_subcommand"
      : path.split(" ").map((word) => `__fish_seen_subcommand_from ${word}`).join("; and ") +
        (names === "" ? "" : `; and not __fish_seen_subcommand_from ${names}`);
    if (kind !== undefined) {
      lines.push(commandLine`complete -c hypercore -n ${condition} ${fishValues(kind)}`);
    }
    for (const { name, description } of commands) {
      lines.push(commandLine`complete -c hypercore -n ${condition} -a ${name} -d ${description}`);
    }
    for (const { name, description, takesValue, kind } of flags) {
      const value = takesValue ? [kind === "files" ? "-r" : "-x", ...fishValues(kind)] : [];
      lines.push(
        commandLine`complete -c hypercore -n ${condition} -l ${name.slice(2)} ${value} -d ${description}`,
      );
    }
  }
  return `${lines.join("\n")}\n`;
}

/**
 * Returns the flags of fish's `complete` command for an argument: `-a` proposes names, `-F` proposes files. Empty if the argument
 * has no completion.
 */
function fishValues(kind: string | undefined): string[] {
  if (kind === undefined) return [];
  return kind === "files" ? ["-F"] : ["-a", commandLine`(hypercore names ${kind} 2>/dev/null)`];
}
