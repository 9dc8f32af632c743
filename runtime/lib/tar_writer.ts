import { concatBytes } from "./streams.ts";

/** Minimum size of an archive's chunks, in bytes. Each chunk costs its consumer a call or a message. */
const ARCHIVE_CHUNK_BYTES = 256 << 10;

/** An entry of a tar archive. A regular file has `size` and `data`. */
export interface NewTarEntry {
  name: string;
  type?: "file" | "directory" | "symlink" | "link" | "fifo" | "character-device" | "block-device";
  linkname?: string;
  uid?: number;
  gid?: number;
  mode?: number;
  mtime?: Date;
  size?: number;
  /** Fields of an extended header, for values that do not fit into the plain one. */
  pax?: Record<string, string | number>;
  data?: Uint8Array | AsyncIterable<Uint8Array>;
}

/** Yields a tar archive. Reads the entries only as fast as the archive is consumed. Throws if a file's data does not have its size. */
export async function* tarOf(
  entries: Iterable<NewTarEntry> | AsyncIterable<NewTarEntry>,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  // @ts-types="@types/tar-stream"
  const { pack } = await import("tar-stream"); // imported on demand, because few applications send directories
  const archive = pack();
  const parts: Uint8Array[] = [];
  let bytes = 0;
  archive.on("data", (part) => {
    parts.push(part as Uint8Array);
    bytes += (part as Uint8Array).length;
  });
  const take = () => {
    bytes = 0;
    return concatBytes(parts.splice(0));
  };
  const ended = new Promise<Error | void>((resolve) => archive.on("end", resolve).on("error", resolve));
  for await (
    const { name, type, linkname, uid, gid, mode, size, mtime = new Date(0), pax, data } of entries
  ) {
    const { promise: added, resolve } = Promise.withResolvers<Error | null | undefined>();
    const header = { name, type, linkname, uid, gid, mode, size, mtime, pax };
    const sink = archive.entry(header, resolve);
    sink.on("error", resolve);
    if (data instanceof Uint8Array) sink.end(data);
    else if (data !== undefined) {
      for await (const chunk of data) {
        sink.write(chunk);
        if (bytes >= ARCHIVE_CHUNK_BYTES) yield take();
      }
      sink.end(undefined);
    }
    const error = await added;
    if (error) throw error;
    if (bytes >= ARCHIVE_CHUNK_BYTES) yield take();
  }
  archive.finalize();
  const error = await ended;
  if (error) throw error;
  yield take();
}
