import { Buffer } from "node:buffer";
import { join } from "node:path";
// @ts-types="@types/tar-stream"
import { pack } from "tar-stream";
import { accessOf } from "../contents.ts";
import { MAX_CONTENT_BYTES, MAX_CONTENT_FILES } from "../limits.ts";
import { readBytes } from "../local_files.ts";

/** Block size of tar archives, bytes. A header takes one block, and file sizes are rounded up to blocks. */
const BLOCK_BYTES = 512;

interface Entry {
  name: string;
  path: string;
  stat: Deno.FileInfo;
  isLink: boolean;
}

/**
 * Returns a reproducible tar archive of a folder: the same files and permissions always result in the same archive. Follows
 * symbolic links, and returns their paths too. Returns undefined if the folder is too large to be sent with the application.
 */
export async function archiveFolder(
  folder: string,
): Promise<{ archive: Uint8Array; links: string[] } | undefined> {
  const entries = listFolder(folder);
  if (entries === undefined) return undefined;
  const archive = pack();
  for (const { name, path, stat } of entries) {
    const { uid, gid, mode } = accessOf(stat);
    const header = { name, uid, gid, mode, mtime: new Date(0) };
    if (stat.isDirectory) archive.entry({ ...header, type: "directory" });
    else archive.entry(header, Buffer.from(readBytes(path, MAX_CONTENT_BYTES)));
  }
  archive.finalize();
  const chunks: Uint8Array[] = [];
  for await (const chunk of archive) chunks.push(chunk as Uint8Array);
  return {
    archive: Buffer.concat(chunks),
    links: entries.filter(({ isLink }) => isLink).map(({ path }) => path),
  };
}

/** Reports whether a folder has only files and folders, and few enough for an archive. Stops reading at that limit. */
export function isSmallFolder(folder: string): boolean {
  try {
    return listFolder(folder) !== undefined;
  } catch {
    return false; // such as for a socket, or a broken link
  }
}

/** Lists a folder recursively, sorted by name. Returns undefined if the number or total size of the files exceeds its limit. */
function listFolder(folder: string): Entry[] | undefined {
  const entries: Entry[] = [];
  let bytes = 2 * BLOCK_BYTES;
  const visit = (path: string, prefix: string): boolean => {
    const names = [...Deno.readDirSync(path)].map(({ name }) => name).sort();
    return names.every((name) => {
      const entry = {
        name: `${prefix}${name}`,
        path: join(path, name),
        stat: Deno.statSync(join(path, name)),
        isLink: Deno.lstatSync(join(path, name)).isSymlink,
      };
      entries.push(entry);
      bytes += BLOCK_BYTES +
        Math.ceil(entry.stat.size / BLOCK_BYTES) * BLOCK_BYTES * Number(entry.stat.isFile);
      if (entries.length > MAX_CONTENT_FILES || bytes > MAX_CONTENT_BYTES) return false;
      if (entry.stat.isDirectory) return visit(entry.path, `${entry.name}/`);
      if (!entry.stat.isFile) throw new Error(`${entry.name} is neither a file nor a folder`);
      return true;
    });
  };
  return visit(folder, "") ? entries : undefined;
}
