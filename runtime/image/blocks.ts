/**
 * Blobs are read and written in large blocks, with one buffer for all blocks. A new buffer for each block would cost more CPU time
 * in page faults and garbage collections than the transfer itself. A block is valid only until the next one is requested.
 *
 * @module
 */

/** Maximum size of a block, in bytes. containerd accepts messages of up to 16 MiB. */
export const BLOCK_BYTES = 1 << 20;

/** Combines chunks into full blocks and a last, shorter one. `totalBytes` is the expected size, which limits the buffer. */
export async function* inBlocks(
  chunks: AsyncIterable<Uint8Array>,
  totalBytes: number,
): AsyncIterable<Uint8Array> {
  const buffer = bufferFor(totalBytes);
  let length = 0;
  for await (const chunk of chunks) {
    for (let at = 0; at < chunk.length;) {
      const part = chunk.subarray(at, at + buffer.length - length);
      buffer.set(part, length);
      length += part.length;
      at += part.length;
      if (length < buffer.length) continue;
      yield buffer;
      length = 0;
    }
  }
  if (length > 0) yield buffer.subarray(0, length);
}

/** Yields the blocks of a file from `offset` to its end. */
export async function* fileBlocks(file: Deno.FsFile, offset = 0): AsyncIterable<Uint8Array> {
  const buffer = bufferFor(file.statSync().size);
  file.seekSync(offset, Deno.SeekMode.Start);
  for (let count = await file.read(buffer); count !== null; count = await file.read(buffer)) {
    yield buffer.subarray(0, count);
  }
}

/** Returns a buffer for the blocks of a blob. It is never empty. */
export function bufferFor(totalBytes: number): Uint8Array<ArrayBuffer> {
  return new Uint8Array(Math.max(1, Math.min(totalBytes, BLOCK_BYTES)));
}
