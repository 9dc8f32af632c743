import assert from "node:assert/strict";
import type { Io } from "../io.ts";
import { runCli } from "../testing/run_cli.ts";
import { buildProgram } from "./mod.ts";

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

Deno.test("a command's help has examples, its own flags, and then those of the connection", async () => {
  assert.match(
    (await runCli(["up", "--help"])).out,
    /Examples:\n.*Options:\n {2}-f, .*Connection:\n.*--api /s,
  );
});
