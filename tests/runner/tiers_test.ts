import assert from "node:assert/strict";
import { commandsOf, longTestNames } from "./long_tests.ts";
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
});

Deno.test("a file's name says its tier, and there is one story", () => {
  const names = ["a_test.ts", "a_system_test.ts", "a_e2e_test.ts", "a_story_test.ts"];
  assert.deepEqual(names.map((name) => tierOf(`cli/${name}`)), ["unit", "system", "system", "story"]);
  assert.equal(files.filter((file) => tierOf(file) === "story").length, 1);
});

Deno.test("the listed names of long tests run each file of tests/long/ once", () => {
  const words = longTestNames().flatMap(commandsOf).flat();
  assert.deepEqual(
    words.filter((word) => word.endsWith("_test.ts")).sort(),
    files.filter((file) => file.startsWith("tests/long/")),
  );
});

Deno.test("a long test is a folder, a file or a script, and gets its packages first", () => {
  const visitors = "tests/long/updates/visitors_test.ts";
  for (const name of ["updates/visitors", "updates/visitors_test.ts", visitors]) {
    assert.deepEqual(commandsOf(name), [
      ["tools/setup.sh", "updates"],
      ["deno", "test", "-A", "--no-check", visitors],
    ]);
  }
  assert.deepEqual(commandsOf("updates/"), commandsOf("updates"));
  assert.deepEqual(commandsOf("soak"), [["tests/long/soak.sh"]]);
  for (const name of ["update", "wordpress/habits", ""]) assert.deepEqual(commandsOf(name), []);
});

Deno.test("each file of a tier runs in exactly one process", () => {
  for (const groups of [unitGroups, systemGroups]) assert.deepEqual(groups(files).flat().sort(), files);
});
