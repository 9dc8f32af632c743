import assert from "node:assert/strict";
import { figureOf } from "./limit.ts";
import { TABLE } from "./table.ts";

Deno.test("the reference's table of limits has the values of the constants", async () => {
  const page = await Deno.readTextFile(new URL("../../docs/reference/limits.md", import.meta.url));
  const rows = page.split("\n").filter((line) => line.startsWith("| ")).slice(1)
    .map((line) => line.split("|").slice(1, 4).map((cell) => cell.trim()));
  const expected = Object.entries(TABLE)
    .flatMap(([subject, limits]) => limits.map((limit) => [subject, limit.what, figureOf(limit)]));
  assert.deepEqual(rows, expected);
});
