import assert from "node:assert/strict";
import { commonTimes } from "./moments.ts";

Deno.test("a moment is a time of which all volumes have a backup", () => {
  assert.deepEqual(commonTimes([[30, 10, 10, 40, 9], [9, 10, 20, 30], [50, 30, 10, 9]]), [9, 10, 30]);
  assert.deepEqual(commonTimes([[10], [20]]), []);
  assert.deepEqual(commonTimes([]), []);
});
