import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { setImmediate } from "node:timers/promises";
import { seededRandom } from "../../gossip/random.ts";
import { randomBytes } from "../../tests/support/random.ts";
import { SEED } from "../../tests/support/seed.ts";
import { until } from "../../tests/support/until.ts";
import { collectGarbage } from "../deno/free_memory.ts";
import { FifoReader, FifoWriter, makeFifo } from "./fifo.ts";

function temporaryFifo(): Disposable & { path: string } {
  const dir = Deno.makeTempDirSync();
  const path = `${dir}/fifo`;
  makeFifo(path);
  return { path, [Symbol.dispose]: () => Deno.removeSync(dir, { recursive: true }) };
}

Deno.test("a writer that is disposed while it ends is garbage-collected", async () => {
  using fifo = temporaryFifo();
  const endAndDispose = async () => {
    const writer = new FifoWriter(fifo.path, { reader: "absent" });
    const ended = writer.end();
    await new Promise((resolve) => process.nextTick(resolve));
    writer[Symbol.dispose]();
    await ended;
    return new WeakRef(writer);
  };
  const writer = await endAndDispose();
  await until("the writer is collected", () => {
    collectGarbage();
    return writer.deref() === undefined;
  });
});

Deno.test("a writer ends only after all pending data", async () => {
  using fifo = temporaryFifo();
  using reader = new FifoReader(fifo.path);
  using writer = new FifoWriter(fifo.path, { reader: "present" });
  const data = new Uint8Array(200_000);
  const ended = Promise.all([writer.write(data), writer.write(data), writer.end()]);
  let bytes = 0;
  for await (const chunk of reader.chunks()) bytes += chunk.length;
  await ended;
  assert.equal(bytes, 2 * data.length);
});

/** Sends `data` through a FIFO at a random pace, and returns what arrives. Disposes of the reader after `maxBytes`. */
async function transfer(
  data: Uint8Array,
  { seed, maxBytes }: { seed: number; maxBytes: number },
): Promise<Buffer> {
  const [writing, reading] = [seededRandom(seed), seededRandom(seed + 1)];
  using fifo = temporaryFifo();
  using reader = new FifoReader(fifo.path);
  using writer = new FifoWriter(fifo.path, { reader: "present" });
  const write = async () => {
    for (let at = 0; at < data.length;) {
      await writer.write(data.subarray(at, at += 1 + writing.int(1 << writing.int(21))));
      if (writing.int(2) === 0) await setImmediate();
    }
    await writer.end();
  };
  const written = write();
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of reader.chunks()) {
    chunks.push(chunk);
    bytes += chunk.length;
    if (bytes >= maxBytes) void setImmediate().then(() => reader[Symbol.dispose]());
    for (let turns = reading.int(8); turns > 0; turns--) await setImmediate();
  }
  await written;
  return Buffer.concat(chunks);
}

Deno.test("concurrent readers each get their bytes in order, until they are disposed", async () => {
  const random = seededRandom(SEED);
  await Promise.all(Array.from({ length: 24 }, async (_, index) => {
    const data = randomBytes(random.int(2 << 20));
    const maxBytes = index % 3 === 0 ? random.int(data.length + 1) : Infinity;
    const received = await transfer(data, { seed: random.int(1 << 30), maxBytes });
    assert(received.length >= Math.min(maxBytes, data.length), `reader ${index} lost bytes`);
    assert(received.equals(data.subarray(0, received.length)), `reader ${index} got other bytes`);
  }));
});
