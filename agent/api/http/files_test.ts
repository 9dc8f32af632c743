import assert from "node:assert/strict";
import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { MAX_UPLOAD_PAUSE_MS, upload } from "./files.ts";

Deno.test("an upload ends if its client stalls, but not if its workload does", async () => {
  using time = new FakeTime();
  const body = new ReadableStream({ start: (controller) => controller.enqueue(new Uint8Array(1)) });
  const request = new Request("http://localhost", {
    method: "PUT",
    headers: { "content-length": "2" },
    body,
  });
  const call = { id: "box", path: "/a", signal: new AbortController().signal };
  const answer = upload({
    put: ({ data, signal }) =>
      untilAborted(
        (async () => {
          for await (const _ of data) await sleep(2 * MAX_UPLOAD_PAUSE_MS);
        })(),
        signal,
      ),
  }, { call, request }).catch(({ status }) => [status, time.nowMs]);
  await time.tick(4 * MAX_UPLOAD_PAUSE_MS);
  assert.deepEqual(await answer, [408, 3 * MAX_UPLOAD_PAUSE_MS]);
});
