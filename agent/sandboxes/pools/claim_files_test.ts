import assert from "node:assert/strict";
import { ClaimFiles } from "./claim_files.ts";

Deno.test("an incomplete claim file has no claim, but an unreadable one is an error", () => {
  const stateDir = Deno.makeTempDirSync();
  using stack = new DisposableStack();
  stack.defer(() => Deno.removeSync(stateDir, { recursive: true }));
  const files = new ClaimFiles({ stateDir, dataDir: stateDir });
  assert.equal(files.load().size, 0);
  Deno.writeTextFileSync(`${stateDir}/claims/000000000001`, '{"tokenName":"ac');
  assert.deepEqual([...files.load()], [["000000000001", undefined]]);
  // Not even root can read a directory as a file.
  Deno.mkdirSync(`${stateDir}/claims/000000000002`);
  assert.throws(() => files.load(), /read claim file ".*000000000002".*start the agent again/);
});
