import assert from "node:assert/strict";
import { CHUNK_BYTES, inLargeChunks } from "./chunks.ts";
import { concatBytes } from "./streams.ts";

/** Returns a byte stream that produces one piece for each read, and counts the pieces that it has produced. */
function sourceOf(sizes: readonly number[]) {
  const pieces = sizes.map((size, index) => new Uint8Array(size).fill(index + 1));
  const state = { produced: 0, isCanceled: false };
  const stream = new ReadableStream({
    type: "bytes",
    pull(controller) {
      if (state.produced < pieces.length) return controller.enqueue(pieces[state.produced++].slice());
      controller.close();
      controller.byobRequest?.respond(0);
    },
    cancel: () => void (state.isCanceled = true),
  });
  return { stream, state, whole: concatBytes(pieces) };
}

Deno.test("chunks keep their bytes after later reads, and are filled only on request", async () => {
  const sizes = [1, 5, CHUNK_BYTES + 3, CHUNK_BYTES - 1, 7];
  const expected = new Map([
    [false, [1, 5, CHUNK_BYTES, 3, CHUNK_BYTES - 1, 7]],
    [true, [CHUNK_BYTES, CHUNK_BYTES, 15]],
  ]);
  for (const [fills, lengths] of expected) {
    const { stream, whole } = sourceOf(sizes);
    const chunks = await Array.fromAsync(inLargeChunks(stream, { fills }));
    assert.deepEqual(chunks.map(({ length }) => length), lengths);
    assert.deepEqual(concatBytes(chunks), whole);
  }
});

Deno.test("large chunks are not read ahead, and canceling them cancels their source", async () => {
  const { stream, state } = sourceOf([1, 2, 3]);
  const reader = inLargeChunks(stream).getReader();
  await reader.read();
  await reader.cancel();
  assert.deepEqual(state, { produced: 1, isCanceled: true });
});
