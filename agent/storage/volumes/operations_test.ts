import assert from "node:assert/strict";
import { operationText } from "../../../runtime/lib/wording/progress_text.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { VolumeOperations } from "./operations.ts";

Deno.test("an operation shows its bytes, its recent rate and the remaining time", async () => {
  using time = new FakeTime();
  const operations = new VolumeOperations("n1"), shown = () => operations.list().map(operationText).join();
  const operation = operations.begin("pg", { kind: "restore", totalBytes: 200 * 2 ** 30 });
  let doneBytes = 0;
  const workForMinute = async (mibPerSecond: number) => {
    for (let second = 0; second < 60; second++) {
      await time.tick(1_000);
      operation.report({ doneBytes: doneBytes += mibPerSecond << 20 });
    }
  };
  assert.equal(shown(), "restoring on n1, 0 B of 200.0 GiB, 0 B/s");
  await workForMinute(100);
  assert.equal(shown(), "restoring on n1, 5.9 GiB of 200.0 GiB, 100.0 MiB/s, 33m left");
  await workForMinute(10);
  assert.equal(shown(), "restoring on n1, 6.4 GiB of 200.0 GiB, 10.0 MiB/s, 5h 30m left");
  await time.tick(60_000);
  assert.equal(shown(), "restoring on n1, 6.4 GiB of 200.0 GiB, 0 B/s", "a stall promises no end");
  operation.report({ doneBytes: doneBytes = 0, totalBytes: 1 << 20 });
  await workForMinute(1);
  assert.equal(shown(), "restoring on n1, 60.0 MiB, 1.0 MiB/s", "a second pass exceeds its total");
  operation[Symbol.dispose]();
  assert.equal(shown(), "");
});
