/** Converts between a tar archive and its entries. Input is consumed only as fast as the output is read. */

import { Buffer } from "node:buffer";
import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
// @ts-types="@types/tar-stream"
import { extract, type Headers, pack } from "tar-stream";
import { RuntimeError } from "../../../runtime/lib/errors.ts";

const BLOCK_BYTES = 512;
/**
 * Small parts of an archive are joined into chunks of about this size, so that each file does not take
 * several messages. In bytes.
 */
const CHUNK_BYTES = 64 << 10;
/**
 * Largest user or group id, and latest modification time in seconds, that tar-stream writes into a plain
 * header. Larger values need an extended (pax) header.
 */
const [MAX_ID, MAX_SECONDS] = [0o777777, 2 ** 31 - 1];
/**
 * A mode bit that is not stored in tar headers. Setting it keeps tar-stream from replacing mode 0 with its
 * default mode.
 */
const MODE_IS_SET = 0o100000;

/** A file in an archive. Its content can be read only until the next entry is requested. */
export interface TarEntry {
  path: string;
  type: Headers["type"];
  sizeBytes: number;
  mode: number;
  uid: number;
  gid: number;
  modifiedAtMs: number;
  /** Target of a symbolic link. */
  linkname?: string | null;
  content: AsyncIterable<Uint8Array> | Iterable<Uint8Array>;
}

type ExtendedHeaders = Headers & { pax?: Record<string, string | number> | null };

/** Returns the size of a file's entry in an archive, without an extended header. */
export function entryBytes(contentBytes: number): number {
  return BLOCK_BYTES * (1 + Math.ceil(contentBytes / BLOCK_BYTES));
}

/** Yields the entries of an archive. Throws if `archive` throws or is malformed. */
export async function* unpackEntries(archive: AsyncIterable<Uint8Array>): AsyncGenerator<TarEntry> {
  const tar = extract();
  const flow = pipeline(
    Readable.from(archive, { objectMode: false }),
    tar as unknown as NodeJS.WritableStream,
  );
  // Ignore the pipeline's error here, because the loop below throws it too.
  const ended = Promise.allSettled([flow]);
  try {
    for await (const entry of tar) {
      const { name, type, size = 0, mode = 0, uid, gid, mtime, linkname, pax }: ExtendedHeaders =
        entry.header;
      yield {
        path: name,
        type,
        sizeBytes: size,
        mode,
        uid: Number(pax?.uid ?? uid),
        gid: Number(pax?.gid ?? gid),
        modifiedAtMs: pax?.mtime === undefined ? Number(mtime) : 1000 * Number(pax.mtime),
        linkname,
        content: entry as unknown as AsyncIterable<Uint8Array>,
      };
      entry.resume();
    }
    await flow;
  } finally {
    tar.destroy();
    await ended;
  }
}

/**
 * Yields a tar archive of these entries. Throws `failed` if an entry's content does not match its declared
 * size.
 */
export async function* packEntries(
  entries: AsyncIterable<TarEntry>,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  let parts: Uint8Array[] = [];
  let bytes = 0;
  for await (const part of partsOf(entries)) {
    parts.push(part);
    if ((bytes += part.length) < CHUNK_BYTES) continue;
    yield Buffer.concat(parts);
    [parts, bytes] = [[], 0];
  }
  yield Buffer.concat([...parts, new Uint8Array(2 * BLOCK_BYTES)]);
}

async function* partsOf(entries: AsyncIterable<TarEntry>): AsyncGenerator<Uint8Array> {
  for await (const entry of entries) {
    yield* headerOf(entry);
    let bytes = 0;
    for await (const data of entry.content) {
      if ((bytes += data.length) > entry.sizeBytes) break;
      yield data;
    }
    if (bytes !== entry.sizeBytes) {
      throw new RuntimeError(
        "failed",
        `"${entry.path}" does not have the expected size of ${entry.sizeBytes} bytes`,
      );
    }
    yield new Uint8Array((BLOCK_BYTES - bytes % BLOCK_BYTES) % BLOCK_BYTES);
  }
}

/**
 * Yields the header blocks that precede an entry's content. Uses a new packer for each entry, because a
 * shared packer would buffer an unlimited number of empty entries.
 */
async function* headerOf(entry: TarEntry): AsyncGenerator<Uint8Array> {
  const { path: name, type, sizeBytes: size, mode, uid, gid, linkname } = entry;
  const seconds = Math.floor(entry.modifiedAtMs / 1000);
  const plain = Math.min(Math.max(seconds, 0), MAX_SECONDS);
  const header: ExtendedHeaders = { name, type, size, mode: mode | MODE_IS_SET, uid, gid, linkname };
  if (plain !== seconds || Math.max(uid, gid) > MAX_ID) header.pax = { uid, gid, mtime: seconds };
  const packer = pack();
  packer.entry({ ...header, mtime: new Date(1000 * plain) });
  await new Promise((resolve) => packer.once("readable", resolve));
  for (let block = packer.read(); block !== null; block = packer.read()) yield block;
}
