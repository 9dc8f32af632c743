import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { FileChanges, MISSED_CHANGE_MS } from "./file_changes.ts";

Deno.test("readers sleep while a file is unchanged, and wake even if inotify is silent", async () => {
  using time = new FakeTime();
  using stack = new DisposableStack();
  const path = stack.adopt(Deno.makeTempFileSync(), (each) => Deno.removeSync(each));
  const { watchFs } = Deno;
  stack.defer(() => Deno.watchFs = watchFs);
  Deno.watchFs = () => watchFs([]);
  using changes = new FileChanges(path).subscribe();
  await time.tick(10 * MISSED_CHANGE_MS);
  assert.equal(changes.version, 0);
  const woken = changes.next(0);
  Deno.writeTextFileSync(path, "a\n");
  await time.tick(10 * MISSED_CHANGE_MS);
  await woken;
  assert.equal(changes.version, 1);
});
