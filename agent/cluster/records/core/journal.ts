import { crc32 } from "node:zlib";

/** Magic number at the start of each entry, to find the next entry after damaged bytes. */
const MARK = Uint8Array.of(0xf5, 0x48, 0x43, 0x52);
const HEAD_BYTES = MARK.length + 8;

export interface JournalContent {
  /** The journal file's undamaged entries, in order. */
  entries: Uint8Array[];
  /** Number of damaged regions in the journal file, not counting one after the last undamaged entry. */
  damaged: number;
  /**
   * Number of bytes at the end of the journal file that follow the last undamaged entry, for example from an
   * interrupted write.
   */
  tornBytes: number;
}

/** Encodes the entries of a journal. Each is preceded by a magic number, its length and its CRC-32 (little-endian). */
export function journalBytes(entries: readonly Uint8Array[]): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(entries.reduce((sum, { length }) => sum + HEAD_BYTES + length, 0));
  const view = new DataView(bytes.buffer);
  let at = 0;
  for (const entry of entries) {
    bytes.set(MARK, at);
    view.setUint32(at + 4, entry.length, true);
    view.setUint32(at + 8, crc32(entry), true);
    bytes.set(entry, at + HEAD_BYTES);
    at += HEAD_BYTES + entry.length;
  }
  return bytes;
}

/** Reads all undamaged entries of a journal, and skips damaged regions. */
export function readJournal(bytes: Uint8Array): JournalContent {
  const entries: Uint8Array[] = [];
  let damaged = 0;
  let end = 0;
  for (let at = nextMark(bytes, 0); at !== -1;) {
    const entry = entryAt(bytes, at);
    if (entry === undefined) {
      at = nextMark(bytes, at + 1);
      continue;
    }
    if (at !== end) damaged++;
    entries.push(entry);
    end = at + HEAD_BYTES + entry.length;
    at = nextMark(bytes, end);
  }
  return { entries, damaged, tornBytes: bytes.length - end };
}

function entryAt(bytes: Uint8Array, at: number): Uint8Array | undefined {
  if (at + HEAD_BYTES > bytes.length) return undefined;
  const view = new DataView(bytes.buffer, bytes.byteOffset + at, HEAD_BYTES);
  const start = at + HEAD_BYTES;
  const end = start + view.getUint32(4, true);
  if (end > bytes.length) return undefined;
  const entry = bytes.subarray(start, end);
  return crc32(entry) === view.getUint32(8, true) ? entry : undefined;
}

function nextMark(bytes: Uint8Array, from: number): number {
  for (let at = bytes.indexOf(MARK[0], from); at !== -1; at = bytes.indexOf(MARK[0], at + 1)) {
    if (MARK.every((byte, i) => bytes[at + i] === byte)) return at;
  }
  return -1;
}
