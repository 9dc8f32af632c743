import assert from "node:assert/strict";
import { tierOf } from "./runner/tiers.ts";

const ROOT = new URL("../", import.meta.url).pathname;
/** Files whose tests start real agents. */
const WITH_AGENTS = /^tests\/e2e\/(\w+\/\w+_e2e_test|trust\/\w+_steps)\.ts$/;

/** Returns the cells of the first table of a page, without its head. Links are replaced by their text. */
function firstTable(path: string): string[][] {
  const [table] = /^(\|.*\n)+/m.exec(Deno.readTextFileSync(`${ROOT}${path}`))!;
  return table.replace(/\[([^\]]+)\]\([^)]+\)/g, "$1").trim().split("\n").slice(2)
    .map((row) => row.slice(1, -1).split(" | ").map((cell) => cell.trim()));
}

Deno.test("each row of the first table of docs/trust.md has a test with real agents", () => {
  const tests = firstTable("docs/development/trust-tests.md");
  const rows = firstTable("docs/trust.md").map(([who]) => who);
  assert.deepEqual([...new Set(tests.map(([who]) => who))].sort(), rows.sort());
  for (const [, name, file] of tests) {
    assert.match(file, WITH_AGENTS);
    assert.notEqual(tierOf(file), "long", `the gate omits ${file}`);
    const declaration = new RegExp(`(Deno\\.test|step)\\(\\s*(\\w+,\\s*)?"${RegExp.escape(name)}"`);
    assert(declaration.test(Deno.readTextFileSync(`${ROOT}${file}`)), `${file}: ${name}`);
  }
});
