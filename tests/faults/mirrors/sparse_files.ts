import { Buffer } from "node:buffer";
import { open } from "node:fs/promises";
import { SystemCalls } from "../../../runtime/mirror/system_calls.ts";

const CHUNK_BYTES = 256 << 10;

/** Returns the offset of the first byte in which two files differ; undefined if they are equal. Unlike cmp(1), it skips common holes. */
export async function firstDifference(paths: readonly [string, string]): Promise<number | undefined> {
  const calls = new SystemCalls();
  await using first = await open(paths[0]), second = await open(paths[1]);
  const files = [first, second], chunks = files.map(() => Buffer.alloc(CHUNK_BYTES));
  const sizes = await Promise.all(files.map(async (file) => (await file.stat()).size));
  if (sizes[0] !== sizes[1]) return Math.min(...sizes);
  const nextData = (offset: number) => Math.min(...files.map(({ fd }) => calls.nextData(fd, offset)));
  for (let offset = nextData(0); offset < sizes[0]; offset = nextData(offset + CHUNK_BYTES)) {
    await Promise.all(files.map((file, index) => file.read(chunks[index], 0, CHUNK_BYTES, offset)));
    if (!chunks[0].equals(chunks[1])) {
      return offset + chunks[0].findIndex((byte, at) => byte !== chunks[1][at]);
    }
  }
}
