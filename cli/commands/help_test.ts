import assert from "node:assert/strict";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import type { Io } from "../io.ts";
import { runCli } from "../testing/run_cli.ts";
import { buildProgram } from "./mod.ts";
import { DETAILS } from "./help_details.ts";
import { DEFAULT_HEADING, groupOptions, helpKeyOf } from "./option_groups.ts";

Deno.test("--help fits into 40 lines of 80 columns, and begins with up", async () => {
  const lines = (await runCli(["--help"])).out.trimEnd().split("\n");
  assert(lines.length <= 40, `${lines.length} lines`);
  assert.deepEqual(lines.filter((line) => line.length > 80), []);
  assert.match(lines.find((line) => line.startsWith("  "))!, /^ {2}up /);
});

Deno.test("--help names every command and option", async () => {
  const { out } = await runCli(["--help"]);
  const [described, more] = out.split("More commands:");
  const named = [...described.matchAll(/^ {2}(.{21})/gm), ...more.matchAll(/^ {2}.{22}(.*)/gm)]
    .flatMap(([, names]) => names.match(/[\w-]+/g)!);
  const program = buildProgram({} as Io, () => {});
  const commands = program.createHelp().visibleCommands(program).map((command) => command.name());
  assert.deepEqual(
    named.sort(),
    [...commands, "cluster", "ls"].sort(),
  );
  for (const { short, long } of program.options.filter(({ long }) => long !== "--version")) {
    assert.match(out, new RegExp(`\\s${short ?? long}[,.]`));
  }
});

Deno.test("node --help has each command under a heading", async () => {
  const { out } = await runCli(["node", "--help"]);
  assert.match(out, /^Show nodes:\n {2}list, ls /m);
  assert.doesNotMatch(out, /^Commands:/m, "each command needs a group in cli/commands/help.ts");
});

Deno.test("a command's help has examples, its own flags, the shared flags, and then details", async () => {
  assert.match(
    (await runCli(["up", "--help"])).out,
    /Examples:\n.*Common options:\n {2}--dry-run .*Project:\n {2}-f, .*Connection:\n.*--api .*\n\nThe cluster performs/s,
  );
});

Deno.test("the help of the agent lists its subcommands, and then the common options", async () => {
  const headings = (await runCli(["cluster", "--help"])).out.match(/^\S.*:$/gm)!;
  assert.deepEqual(headings.slice(0, 3), ["Arguments:", "Commands:", "Common options:"]);
});

Deno.test("help lists each option once, in a group of at most 12, and a command with groups leaves none out", () => {
  for (const command of commandsIn(buildProgram({} as Io, () => {}))) {
    const options = command.createHelp().visibleOptions(command);
    const groups = groupOptions(command, options);
    const advice = `"${helpKeyOf(command)}" needs groups in cli/commands/option_groups.ts`;
    assert.equal([...groups.values()].flat().length, options.length, advice);
    assert(groups.values().every((members) => members.length <= 12), advice);
    if (groups.has("Common options:")) assert.equal(groups.get(DEFAULT_HEADING)?.[0].long, undefined, advice);
  }
});

Deno.test("all details belong to a command", () => {
  const keys = commandsIn(buildProgram({} as Io, () => {})).map(helpKeyOf);
  assert.deepEqual(Object.keys(DETAILS).filter((key) => !keys.includes(key)), []);
});

function commandsIn(parent: CommandUnknownOpts): CommandUnknownOpts[] {
  return parent.commands.flatMap((command) => [command, ...commandsIn(command)]);
}
