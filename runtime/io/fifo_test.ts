import assert from "node:assert/strict";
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
