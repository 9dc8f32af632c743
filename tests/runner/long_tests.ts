/**
 * `make test-long`. A long test is named by its path in tests/long/, without a suffix: a folder, a test file, or a script at the top.
 *
 * @module
 */
import { dirname } from "node:path";
import { sourceFiles } from "./tiers.ts";

const DIR = "tests/long";

/** Commands that install what some long tests need beyond the packages of the gate, by the first part of their names. */
const PREPARATIONS = new Map([
  ["aging", ["tools/setup.sh", "aging"]],
  ["certificates", ["tools/later-pebble.sh"]],
  ["ingress", ["tools/setup.sh", "entry"]],
  ["node", ["tools/setup.sh", "aging"]],
  ["quorums", ["tools/setup.sh", "quorums"]],
  ["rabbitmq", ["tools/setup.sh", "rabbitmq"]],
  ["updates", ["tools/setup.sh", "updates"]],
]);

const SCRIPTS = sourceFiles(".sh").filter((file) => dirname(file) === DIR);
const TEST_FILES = sourceFiles("_test.ts").filter((file) => file.startsWith(`${DIR}/`));

/** Runs long tests one after the other, with their own output, or lists them if none is named. Returns whether all have passed. */
export async function runLong(names: readonly string[]): Promise<boolean> {
  if (names.length === 0) {
    console.error(`"sudo make test-long NAME=…" runs one of these, or a file in a folder of ${DIR}/:`);
    console.log(longTestNames().join("\n"));
    return true;
  }
  const unknown = names.find((name) => commandsOf(name).length === 0);
  if (unknown !== undefined) {
    console.error(`Cannot run "${unknown}": ${DIR}/ has no such test; "make test-long" lists them`);
    return false;
  }
  const failed: string[] = [];
  for (const name of names) {
    if (!await passes(name)) failed.push(name);
  }
  for (const name of failed) console.log(`FAILED: ${name}`);
  console.log(`${names.length - failed.length} passed, ${failed.length} failed, 0 skipped`);
  return failed.length === 0;
}

/** Returns the names that together run all long tests. */
export function longTestNames(): string[] {
  return [...new Set([...SCRIPTS, ...TEST_FILES].map((file) => nameOf(file).split("/")[0]))].sort();
}

/** Returns the commands that run a long test, which is given by its name or path; none if there is no such test. */
export function commandsOf(given: string): string[][] {
  const name = nameOf(given);
  const script = SCRIPTS.find((file) => nameOf(file) === name);
  if (script !== undefined) return [[script]];
  const files = TEST_FILES.filter((file) => `${nameOf(file)}/`.startsWith(`${name}/`));
  if (files.length === 0) return [];
  const test = ["deno", "test", "-A", "--no-check", ...files];
  const preparation = PREPARATIONS.get(name.split("/")[0]);
  return preparation === undefined ? [test] : [preparation, test];
}

async function passes(name: string): Promise<boolean> {
  for (const [program, ...args] of commandsOf(name)) {
    const { success } = await new Deno.Command(program, { args }).spawn().status;
    if (!success) return false;
  }
  return true;
}

function nameOf(path: string): string {
  return path.replace(`${DIR}/`, "").replace(/(_test\.ts|\.sh|\/)$/, "");
}
