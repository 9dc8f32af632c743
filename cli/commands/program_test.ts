import assert from "node:assert/strict";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { denoIo } from "../io.ts";
import { SMALL_PROGRAMS } from "../small_programs.ts";
import { COMMAND_GROUPS } from "./groups.ts";
import { buildProgram } from "./mod.ts";
import { groupOf, programWith } from "./program.ts";
import { SIMPLE_GROUPS } from "./simple_groups.ts";
import { EVERYDAY_GROUPS } from "./workloads/everyday.ts";

/** Returns the help and the flags, hidden ones included, of the command that `words` select, and of its subcommands. */
function declarationOf(command: CommandUnknownOpts, [word, ...rest]: readonly string[] = []): unknown {
  if (word === undefined) {
    const flags = command.options.map(({ flags }) => flags);
    return [command.helpInformation(), flags, command.commands.map((child) => declarationOf(child))];
  }
  const child = command.commands.find((each) => [each.name(), ...each.aliases()].includes(word));
  assert.ok(child, `${command.name()} has no command ${word}`);
  return declarationOf(child, rest);
}

Deno.test("a command is the same in its group and in the whole tree", async () => {
  const io = denoIo();
  const whole = buildProgram(io, () => {});
  for (const group of COMMAND_GROUPS) {
    const alone = await programWith(group, io, () => {});
    for (const words of group.names.map((name) => name.split(" "))) {
      assert.equal(groupOf(words, COMMAND_GROUPS), group);
      assert.deepEqual(declarationOf(alone, words), declarationOf(whole, words));
    }
  }
});

Deno.test("the launcher and the bundle start a small program for all of its commands", () => {
  const launcher = Deno.readTextFileSync(new URL("../../tools/launcher.sh", import.meta.url));
  for (const [program, groups] of Object.entries({ everyday: EVERYDAY_GROUPS, simple: SIMPLE_GROUPS })) {
    const names = new Set(groups.flatMap(({ names }) => names));
    const cases = [...launcher.matchAll(new RegExp(`^ +(.*)\\) program=${program}`, "gm"))];
    assert.deepEqual(new Set(cases.flatMap(([, words]) => words.replaceAll('"', "").split(" | "))), names);
    assert.deepEqual(new Set(SMALL_PROGRAMS[program]), names);
  }
});
