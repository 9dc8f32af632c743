/** Converts between a tar archive and its entries. Input is consumed only as fast as the output is read. */

import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
// @ts-types="@types/tar-stream"
import { extract, type Headers } from "tar-stream";
import { RuntimeError } from "./errors.ts";
import { type NewTarEntry, tarOf } from "./tar_writer.ts";

const BLOCK_BYTES = 512;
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
  /** Absent for a type that tar-stream does not know. */
  type: NewTarEntry["type"];
  sizeBytes: number;
  mode: number;
  uid: number;
  gid: number;
  modifiedAtMs: number;
  /** Target of a link. */
  linkname?: string;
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
        type: (type ?? undefined) as TarEntry["type"],
        sizeBytes: size,
        mode,
        uid: Number(pax?.uid ?? uid),
        gid: Number(pax?.gid ?? gid),
        modifiedAtMs: pax?.mtime === undefined ? Number(mtime) : 1000 * Number(pax.mtime),
        linkname: linkname ?? undefined,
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
export function packEntries(
  entries: AsyncIterable<TarEntry> | Iterable<TarEntry>,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  return tarOf(newEntriesOf(entries));
}

async function* newEntriesOf(
  entries: AsyncIterable<TarEntry> | Iterable<TarEntry>,
): AsyncGenerator<NewTarEntry> {
  for await (const entry of entries) {
    const { path: name, type, mode, uid, gid, linkname } = entry;
    const seconds = Math.floor(entry.modifiedAtMs / 1000);
    const plain = Math.min(Math.max(seconds, 0), MAX_SECONDS);
    const isPlain = plain === seconds && Math.max(uid, gid) <= MAX_ID;
    yield {
      name,
      type,
      mode: mode | MODE_IS_SET,
      uid,
      gid,
      linkname,
      mtime: new Date(1000 * plain),
      pax: isPlain ? undefined : { uid, gid, mtime: seconds },
      ...type === "file" && { size: entry.sizeBytes, data: checkedContent(entry) },
    };
  }
}

async function* checkedContent({ path, sizeBytes, content }: TarEntry): AsyncGenerator<Uint8Array> {
  let bytes = 0;
  for await (const data of content) {
    if ((bytes += data.length) > sizeBytes) break;
    yield data;
  }
  if (bytes !== sizeBytes) {
    throw new RuntimeError("failed", `"${path}" does not have the expected size of ${sizeBytes} bytes`);
  }
}
