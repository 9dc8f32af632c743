/**
 * Size of the chunks of bulk data, in bytes. Most of the CPU time of a transfer is spent per chunk, not per byte. The
 * size is just below a power of two, to which the encoder of protobuf rounds up its buffer.
 */
export const CHUNK_BYTES = 252 << 10;

/**
 * Option of GNU tar with which it reads and writes as much at once as a pipe holds, instead of 10 KiB. It is not for
 * archives that users receive: their tar would exit before it has read all the padding, and break the pipe.
 */
export const TAR_RECORD_SIZE = "--record-size=64K";

/**
 * Returns a byte stream, such as that of a file, a pipe or a connection, in chunks of up to {@linkcode CHUNK_BYTES}
 * instead of Deno's 64 KiB. It does not read ahead. With `fills`, it waits until a chunk is full or the stream ends,
 * which suits an archive. Otherwise it delays nothing.
 */
export function inLargeChunks(
  source: ReadableStream<Uint8Array>,
  { fills = false } = {},
): ReadableStream<Uint8Array<ArrayBuffer>> {
  const reader = source.getReader({ mode: "byob" });
  let spare: ArrayBuffer | undefined;
  return new ReadableStream(
    {
      async pull(controller) {
        const buffer = new Uint8Array(spare ?? new ArrayBuffer(CHUNK_BYTES));
        const { value, done } = await reader.read(buffer, { min: fills ? CHUNK_BYTES : 1 });
        if (value?.length) {
          // Copy a small chunk, so that it does not keep a large buffer in memory.
          spare = value.length < CHUNK_BYTES / 2 ? value.buffer : undefined;
          controller.enqueue(spare === undefined ? value : value.slice());
        }
        if (done) controller.close();
      },
      cancel: (reason) => reader.cancel(reason),
    },
    { highWaterMark: 0 },
  );
}
