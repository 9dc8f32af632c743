import type { CommandUnknownOpts } from "@commander-js/extra-typings";

/** Returns the manual pages of a command and all its subcommands in the format man(7), by names such as `hypercore-volume-list`. */
export function manPages(
  command: CommandUnknownOpts,
  footer: { version: string; date: string },
): Map<string, string> {
  const help = command.createHelp();
  const name = pageName(command);
  const children = help.visibleCommands(command).filter((child) => child.name() !== "help");
  const [, examples] = help.commandDescription(command).split("Examples:\n");
  const lines = [
    `.TH ${name.toUpperCase()} 1 ${footer.date} "Hypercore ${footer.version}"`,
    ".nh",
    ".ad l",
    ...section("NAME", [escaped(`${name} - ${command.description()}`)]),
    ...section("SYNOPSIS", [escaped(help.commandUsage(command))]),
    ...section(
      "ARGUMENTS",
      help.visibleArguments(command).map((each) =>
        item(help.argumentTerm(each), help.argumentDescription(each))
      ),
    ),
    ...section(
      "OPTIONS",
      help.visibleOptions(command).map((each) => item(help.optionTerm(each), help.optionDescription(each))),
    ),
    ...section("COMMANDS", children.map((child) => item(`${pageName(child)}(1)`, child.description()))),
    ...section("EXAMPLES", examples === undefined ? [] : [".nf", escaped(examples), ".fi"]),
    ...section("SEE ALSO", command.parent === null ? [] : [escaped(`${pageName(command.parent)}(1)`)]),
  ];
  return new Map([
    [name, `${lines.join("\n")}\n`],
    ...children.flatMap((child) => [...manPages(child, footer)]),
  ]);
}

function pageName(command: CommandUnknownOpts): string {
  return command.parent === null ? command.name() : `${pageName(command.parent)}-${command.name()}`;
}

function section(title: string, lines: readonly string[]): string[] {
  return lines.length === 0 ? [] : [`.SH ${title}`, ...lines];
}

function item(term: string, text: string): string {
  return `.TP\n\\fB${escaped(term)}\\fR\n${escaped(text)}`;
}

/** Escapes what roff would take for a command, or print as a hyphen. */
function escaped(text: string): string {
  return text.replaceAll("\\", "\\e").replaceAll("-", "\\-").replaceAll("…", "...").replace(
    /^[.']/gm,
    "\\&$&",
  );
}
