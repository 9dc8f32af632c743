/**
 * Reads the maps of sparse files in GNU's tar format, which tar-stream does not know. A map begins in the file's
 * header, and continues in blocks that the header's size does not count; see tar(5).
 */

import { Buffer } from "node:buffer";

const BLOCK_BYTES = 512;
/** Offsets in a header. */
const [SIZE_AT, TYPE_AT, SPARSE_SIZE_AT] = [124, 156, 483];
const SPARSE_TYPE = "S".charCodeAt(0);
const NUMBER_BYTES = 12;
/** Where a block has its part of a map. The byte at `end` says whether another block follows. */
const [MAP_IN_HEADER, MAP_IN_BLOCK] = [{ start: 386, end: 482 }, { start: 0, end: 504 }];

/** A file with holes. */
export interface SparseFile {
  /** Size with the holes. */
  sizeBytes: number;
  /** The places of the data, in the archive's order. Complete once the first data has been read. */
  extents: { offset: number; bytes: number }[];
}

/** Yields an archive without the blocks that continue maps, and appends its sparse files to `found`. */
export async function* withoutSparseMaps(
  archive: AsyncIterable<Uint8Array>,
  found: SparseFile[],
): AsyncGenerator<Uint8Array> {
  let rest: Uint8Array = new Uint8Array();
  let dataBytes = 0;
  let unfinished: SparseFile | undefined;
  for await (const chunk of archive) {
    rest = rest.length === 0 ? chunk : Buffer.concat([rest, chunk]);
    while (rest.length >= BLOCK_BYTES) {
      const isData = dataBytes > 0 && unfinished === undefined;
      const part = rest.subarray(0, isData ? dataBytes : BLOCK_BYTES);
      rest = rest.subarray(part.length);
      if (unfinished !== undefined) {
        unfinished = readMap(part, { file: unfinished, ...MAP_IN_BLOCK });
        continue;
      }
      dataBytes = isData
        ? dataBytes - part.length
        : BLOCK_BYTES * Math.ceil(numberAt(part, SIZE_AT) / BLOCK_BYTES);
      if (!isData && part[TYPE_AT] === SPARSE_TYPE) {
        const file = { sizeBytes: numberAt(part, SPARSE_SIZE_AT), extents: [] };
        found.push(file);
        unfinished = readMap(part, { file, ...MAP_IN_HEADER });
      }
      yield part;
    }
  }
  yield rest;
}

/** Adds a block's extents to a file. Returns the file if its map continues. */
function readMap(
  block: Uint8Array,
  { file, start, end }: { file: SparseFile; start: number; end: number },
): SparseFile | undefined {
  for (let at = start; at < end; at += 2 * NUMBER_BYTES) {
    const bytes = numberAt(block, at + NUMBER_BYTES);
    if (bytes > 0) file.extents.push({ offset: numberAt(block, at), bytes });
  }
  return block[end] === 0 ? undefined : file;
}

/** Reads a number, which is octal text, or binary if its first bit is set. */
function numberAt(block: Uint8Array, at: number): number {
  const field = block.subarray(at, at + NUMBER_BYTES);
  if (field[0] < 0x80) return parseInt(String.fromCharCode(...field), 8) || 0;
  return field.subarray(1).reduce((sum, byte) => 256 * sum + byte, 0);
}
