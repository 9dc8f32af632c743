import assert from "node:assert/strict";
import { sizeOf } from "./sizes.ts";

Deno.test("measuring follows no link, and stops at its limit", () => {
  using stack = new DisposableStack();
  const dir = stack.adopt(Deno.makeTempDirSync(), (dir) => Deno.removeSync(dir, { recursive: true }));
  for (const name of ["a", "b", "c"]) Deno.writeTextFileSync(`${dir}/${name}`, "12345");
  assert.deepEqual(sizeOf(dir, 2), { bytes: 10, isPartial: true });
  Deno.symlinkSync("/usr", `${dir}/link`);
  assert.deepEqual(sizeOf(dir), { bytes: 15, isPartial: false });
});
