import { Buffer } from "node:buffer";
import type { Io } from "../io.ts";

const BLOCK_BYTES = 512;
/** Amount that is written only once the archive is known to be whole, bytes. It is more than the padding at its end. */
const HELD_BYTES = 32 * BLOCK_BYTES;
/** The text that marks a block as the header of an entry, and its offset. */
const [MAGIC, MAGIC_AT] = ["ustar", 257];

/**
 * Writes a tar archive to standard output. If its source throws, so does this, and the output is one that tar rejects. tar notices an
 * end within a file, but accepts one between two entries, so that gets an invalid header.
 */
export async function writeArchive(
  archive: AsyncIterable<{ data: Uint8Array }>,
  io: Pick<Io, "out">,
): Promise<void> {
  let held = Buffer.alloc(0);
  try {
    for await (const { data } of archive) {
      held = Buffer.concat([held, data]);
      const dueBytes = held.length - held.length % BLOCK_BYTES - HELD_BYTES;
      if (dueBytes <= 0) continue;
      await io.out(held.subarray(0, dueBytes));
      held = held.subarray(dueBytes);
    }
  } catch (error) {
    if (held.toString("latin1", MAGIC_AT, MAGIC_AT + MAGIC.length) === MAGIC) {
      await io.out(Buffer.alloc(BLOCK_BYTES, "This archive is incomplete.\n"));
    }
    throw error;
  }
  await io.out(held);
}
