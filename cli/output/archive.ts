import { Buffer } from "node:buffer";
import type { Io } from "../io.ts";

const BLOCK_BYTES = 512;
/**
 * Number of bytes at the end of a tar archive that are not written until the archive is known to be complete.
 * This is more than the padding that ends an archive, so an interrupted output never looks complete.
 */
const HELD_BYTES = 32 * BLOCK_BYTES;
/** The magic string that marks a tar block as an entry's header, and its offset in the block. */
const [MAGIC, MAGIC_AT] = ["ustar", 257];

/**
 * Writes a tar archive to standard output. If the source throws, rethrows the error and makes sure that tar
 * will reject the output. tar detects truncation inside a file but not between entries, so in that case an
 * invalid header is written.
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
