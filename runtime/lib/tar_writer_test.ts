import assert from "node:assert/strict";
import { tarOf } from "./tar_writer.ts";

Deno.test("a file whose data does not have the declared size fails the archive", async () => {
  const bytes = new Uint8Array(2);
  for (const size of [1, 3]) {
    for (const data of [bytes, ReadableStream.from([bytes])]) {
      await assert.rejects(Array.fromAsync(tarOf([{ name: "a", size, data }])), /Size mismatch/);
    }
  }
});

Deno.test("a large file is read only as fast as the archive is consumed", async () => {
  const chunk = new Uint8Array(1 << 20);
  let read = 0;
  let consumed = 0;
  async function* data() {
    for (let count = 0; count < 32; count++) {
      read += chunk.length;
      yield chunk;
    }
  }
  for await (const { length } of tarOf([{ name: "a", size: 32 * chunk.length, data: data() }])) {
    assert(read - consumed <= 4 * chunk.length, `${read - consumed} bytes were read ahead`);
    consumed += length;
  }
  assert.equal(consumed, 512 + read + 1024);
});
