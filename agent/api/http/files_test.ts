import assert from "node:assert/strict";
import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { concatBytes } from "../../../runtime/lib/streams.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { randomBytes } from "../../../tests/support/random.ts";
import { download, MAX_UPLOAD_PAUSE_MS, upload } from "./files.ts";

Deno.test("an upload ends if its client stalls, but not if its workload does", async () => {
  using time = new FakeTime();
  const body = new ReadableStream({ start: (controller) => controller.enqueue(new Uint8Array(1)) });
  const request = new Request("http://localhost", {
    method: "PUT",
    headers: { "content-length": "2" },
    body,
  });
  const call = { id: "box", path: "/a", signal: new AbortController().signal };
  const answer = upload(
    {
      put: ({ data, signal }) =>
        untilAborted(
          (async () => {
            for await (const _ of data) await sleep(2 * MAX_UPLOAD_PAUSE_MS);
          })(),
          signal,
        ),
    },
    { call, request },
  ).catch(({ status }) => [status, time.nowMs]);
  await time.tick(4 * MAX_UPLOAD_PAUSE_MS);
  assert.deepEqual(await answer, [408, 3 * MAX_UPLOAD_PAUSE_MS]);
});

Deno.test("large uploads and downloads free their spent buffers, and keep all bytes", async () => {
  let collections = 0;
  using cleanup = new DisposableStack();
  cleanup.adopt(Reflect.get(globalThis, "gc"), (gc) => void Reflect.set(globalThis, "gc", gc));
  Reflect.set(globalThis, "gc", () => collections++);
  const chunks = Array.from({ length: 8 }, () => randomBytes(1 << 20));
  const content = concatBytes(chunks);
  const call = { id: "box", path: "/a", signal: new AbortController().signal };
  const request = new Request("http://localhost", {
    method: "PUT",
    headers: { "content-length": String(content.length) },
    body: ReadableStream.from(chunks),
  });
  let stored: Uint8Array[] = [];
  await upload(
    {
      async put({ data }) {
        stored = await Array.fromAsync(data);
      },
    },
    { call, request },
  );
  assert.deepEqual(concatBytes(stored), content);
  assert.ok(collections > 0);
  collections = 0;
  const response = await download(
    {
      async *get() {
        yield* chunks.map((data) => ({ sizeBytes: content.length, data }));
      },
    },
    { call, isHead: false, open: new DisposableStack(), log: silentLog },
  );
  assert.deepEqual(await response.bytes(), content);
  assert.ok(collections > 0);
});
