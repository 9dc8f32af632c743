import assert from "node:assert/strict";
import { affectedFiles } from "./changed_tests.ts";

const SOURCES = new Map([
  ["lib/text.ts", 'import script from "./script.sh" with { type: "text" };\nimport "../app/cycle.ts";'],
  ["app/cycle.ts", 'import {\n  a,\n  type B,\n} from "../lib/text.ts";'],
  ["app/lazy_test.ts", 'await import("./cycle.ts");'],
  ["app/types_test.ts", 'import type {\n  B,\n} from "../lib/text.ts";'],
  ["app/other_test.ts", 'import "./removed.ts";'],
]);

const affected = (...changed: string[]) => [...affectedFiles(changed, SOURCES)].sort();

Deno.test("a change affects the files that load it through others, but not those that import only types", () => {
  assert.deepEqual(affected("lib/script.sh"), [
    "app/cycle.ts",
    "app/lazy_test.ts",
    "lib/script.sh",
    "lib/text.ts",
  ]);
});

Deno.test("a changed test affects itself, and a removed file those that still import it", () => {
  assert.deepEqual(affected("app/types_test.ts"), ["app/types_test.ts"]);
  assert.deepEqual(affected("app/removed.ts"), ["app/other_test.ts", "app/removed.ts"]);
});

Deno.test("a change of the libraries affects every source", () => {
  assert.deepEqual(affected("deno.lock"), [...SOURCES.keys()].sort());
});
