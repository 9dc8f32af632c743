import { Buffer } from "node:buffer";
import { posix } from "node:path";
// @ts-types="@types/tar-stream"
import { extract, pack } from "tar-stream";
import { accessOf, type FileAccess } from "../../../compose/contents.ts";
import { MAX_CONTENT_BYTES, MAX_CONTENT_FILES } from "../../../compose/limits.ts";

/** A file, or the archive of a folder, as it is sent with an application. */
export interface SmallContent {
  data: Uint8Array;
  access: FileAccess;
  isDirectory: boolean;
}

/**
 * Converts the tar archive of a file or folder. The same files always give the same result. Returns undefined, and reads no further, if
 * it is too large to be sent, or has anything but plain files and folders.
 */
export async function smallContent(archive: AsyncIterable<Uint8Array>): Promise<SmallContent | undefined> {
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of archive) {
    // Each file has further headers here.
    if ((bytes += chunk.length) > 4 * MAX_CONTENT_BYTES) return undefined;
    chunks.push(chunk);
  }
  const reader = extract();
  const entries = [];
  reader.end(Buffer.concat(chunks));
  for await (const entry of reader) {
    const { name, type, uid = 0, gid = 0, mode = 0 } = entry.header;
    const isSparse = name.includes("/GNUSparseFile.");
    if ((type !== "file" && type !== "directory") || isSparse) return undefined;
    const data = Buffer.concat(await Array.fromAsync(entry as AsyncIterable<Uint8Array>));
    entries.push({
      name: posix.resolve("/", name).slice(1),
      type,
      access: accessOf({ uid, gid, mode }),
      data,
    });
  }
  const [{ name, access, data }, ...inner] = entries;
  if (name !== "") return data.length > MAX_CONTENT_BYTES ? undefined : { data, access, isDirectory: false };
  const writer = pack();
  for (const { name, type, access, data } of inner.sort((a, b) => a.name < b.name ? -1 : 1)) {
    writer.entry({ name, type, ...access, mtime: new Date(0) }, data);
  }
  writer.finalize();
  const folder = Buffer.concat(await Array.fromAsync(writer as AsyncIterable<Uint8Array>));
  const fits = folder.length <= MAX_CONTENT_BYTES && inner.length <= MAX_CONTENT_FILES;
  return fits ? { data: folder, access, isDirectory: true } : undefined;
}
