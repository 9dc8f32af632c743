import assert from "node:assert/strict";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import type { Io } from "../io.ts";
import { runCli } from "../testing/run_cli.ts";
import { buildProgram } from "./mod.ts";
import { MOVED_COMMANDS } from "./spellings.ts";

/** What `CONNECTION` stands for in the list of the commands of version 0.4.0. */
const CONNECTION = "--config --grpc-bind-addr --api --api-ca --api-pin --token --data-dir --context";

const program = buildProgram({} as Io, () => {});

/** Returns the command at `path`. Each word may list several names, as in `remove|rm`, and the command must have all of them. */
function commandAt(path: string): CommandUnknownOpts {
  return path.split(" ").slice(1).reduce<CommandUnknownOpts>((parent, word) => {
    const found = parent.commands.find((child) =>
      word.split("|").every((name) => [child.name(), ...child.aliases()].includes(name))
    );
    return found ?? assert.fail(`"${path}" is missing`);
  }, program);
}

function flagsOf(command: CommandUnknownOpts): (string | undefined)[] {
  return command.options.flatMap(({ short, long }) => [short, long]);
}

Deno.test("every command, argument and flag of version 0.4.0 is still accepted", () => {
  const list = Deno.readTextFileSync(new URL("../testing/commands_0.4.0.txt", import.meta.url));
  for (const line of list.trim().split("\n")) {
    const [path, syntax] = line.split(":");
    const command = commandAt(path);
    const flags = syntax.replace("CONNECTION", CONNECTION).match(/(?<= )-\S+/g) ?? [];
    assert.deepEqual(flags.filter((flag) => !flagsOf(command).includes(flag)), [], path);
    const given = command.registeredArguments;
    assert(given.filter(({ required }) => required).length <= (syntax.match(/</g) ?? []).length, path);
    assert(
      given.some(({ variadic }) => variadic) || given.length >= (syntax.match(/[<[]/g) ?? []).length,
      path,
    );
  }
});

Deno.test("a moved command has the same flags under both spellings", () => {
  for (const [old, current] of MOVED_COMMANDS) {
    assert.deepEqual(flagsOf(commandAt(`hypercore ${current}`)), flagsOf(commandAt(`hypercore ${old}`)));
  }
});

Deno.test("a misspelled old command leads to today's spelling", async () => {
  assert.match((await runCli(["uncordn"])).err, /did you mean node uncordon\?/);
  assert.match((await runCli(["node", "drian"])).err, /did you mean drain\?/);
});
