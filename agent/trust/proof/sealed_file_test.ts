import assert from "node:assert/strict";
import { memoryIdentity } from "../beacon/testing.ts";
import { openSealed, PROOFS_FORMAT, sealFile } from "./sealed_file.ts";

Deno.test("a sealed file is invalid after any byte was changed or cut off", () => {
  const identity = memoryIdentity();
  const sections = [{ claim: memoryIdentity(), lines: ['{"body":1}', '{"body":2}'] }];
  const file = sealFile(
    { format: PROOFS_FORMAT, about: { missing: ["x"] }, sections },
    { identity, nowMs: 1 },
  );
  const opened = openSealed(file);
  assert("sections" in opened);
  assert.deepEqual([opened.about, opened.sections[0].lines], [{ missing: ["x"] }, sections[0].lines]);
  for (let at = 0; at < file.length; at++) {
    assert("reason" in openSealed(file.with(at, file[at] ^ 1 << at % 8)), `byte ${at}`);
    assert("reason" in openSealed(file.subarray(0, at)), `cut at ${at}`);
  }
});
