import assert from "node:assert/strict";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import type { Io } from "../io.ts";
import { runCli } from "../testing/run_cli.ts";
import { buildProgram } from "./mod.ts";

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

Deno.test("every command, argument and flag of version 0.4.0 is accepted under its current spelling", () => {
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

Deno.test("a command of Serf or Kubernetes gets an error that names ours", async () => {
  const spellings = [
    ["members --json", "node list"],
    ...["info", "cordon", "uncordon", "drain", "join", "leave"].map((name) => [name, `node ${name}`]),
  ];
  for (const [old, current] of spellings) {
    const args = old.split(" ");
    const { code, err } = await runCli(args);
    assert.deepEqual([code, err], [2, `hypercore: unknown command "${args[0]}"; did you mean ${current}?\n`]);
  }
});

Deno.test("a misspelled command leads to the right one", async () => {
  assert.match((await runCli(["node", "drian"])).err, /did you mean drain\?/);
});
