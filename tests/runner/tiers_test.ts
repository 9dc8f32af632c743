import assert from "node:assert/strict";
import { systemGroups, unitGroups } from "./plans.ts";
import { sourceFiles, tierOf } from "./tiers.ts";

/** Files whose functions declare tests for the test files that call them. */
const SUITES = [
  "runtime/network/sleep/test_gates.ts",
  "runtime/network/sleep/test_switches.ts",
  "runtime/testing/engine_contract.ts",
];

const files = sourceFiles().filter((file) =>
  file.endsWith("_test.ts") || Deno.readTextFileSync(file).includes("Deno.test(")
);

Deno.test("each file with tests is in a tier", () => {
  assert.deepEqual(files.filter((file) => tierOf(file) === undefined), SUITES);
  assert.equal(tierOf("tests/e2e/forgotten.ts"), undefined);
  assert.equal(tierOf("tests/long/forgotten_test.ts"), undefined);
});

Deno.test("each file of a tier runs in exactly one process", () => {
  for (const groups of [unitGroups, systemGroups]) assert.deepEqual(groups(files).flat().sort(), files);
});
