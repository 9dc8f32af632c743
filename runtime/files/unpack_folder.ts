import { Buffer } from "node:buffer";
// @ts-types="@types/tar-stream"
import { extract } from "tar-stream";
import { RuntimeError } from "../lib/errors.ts";

/** Permissions of parent directories that the archive does not list. */
const DIRECTORY_MODE = 0o755;

/**
 * Extracts a tar archive into `dir`, an empty directory without concurrent writers. All entries are owned by `uid:gid`. Throws
 * `invalid` for path traversal, and for entries other than regular files, directories and symbolic links.
 */
export async function unpackFolder(
  archive: Uint8Array,
  { dir, uid, gid }: { dir: string; uid: number; gid: number },
): Promise<void> {
  const made = new Set([""]);
  const makeDirectory = (path: string, mode: number) => {
    if (!made.has(path)) {
      makeDirectory(path.slice(0, Math.max(0, path.lastIndexOf("/"))), DIRECTORY_MODE);
      // Fails if the path is a symbolic link, which could lead out of `dir`.
      Deno.mkdirSync(`${dir}/${path}`);
      made.add(path);
    } else if (mode === DIRECTORY_MODE || path === "") return;
    setOwner(`${dir}/${path}`, mode);
  };
  const setOwner = (path: string, mode: number) => {
    Deno.chownSync(path, uid, gid);
    Deno.chmodSync(path, mode);
  };
  const tar = extract();
  tar.end(Buffer.from(archive));
  try {
    for await (const entry of tar) {
      const { name, type, mode = 0o644, linkname } = entry.header;
      const path = normalize(name);
      const parent = path.slice(0, Math.max(0, path.lastIndexOf("/")));
      if (type === "directory") makeDirectory(path, mode & 0o777);
      else {
        makeDirectory(parent, DIRECTORY_MODE);
        if (type === "symlink") Deno.symlinkSync(linkname ?? "", `${dir}/${path}`);
        else if (type === "file" || type === "contiguous-file") {
          const data = Buffer.concat(await Array.fromAsync(entry as unknown as AsyncIterable<Buffer>));
          Deno.writeFileSync(`${dir}/${path}`, data, { createNew: true });
          setOwner(`${dir}/${path}`, mode & 0o777);
        } else throw new Error(`"${path}" is a ${type}`);
      }
      entry.resume();
    }
  } catch (cause) {
    throw new RuntimeError("invalid", `Cannot unpack a folder: ${(cause as Error).message}`, { cause });
  }
}

/** Removes "." and duplicate slashes from a relative path. Throws an Error for absolute paths and for paths with "..". */
function normalize(name: string): string {
  const parts = name.split("/").filter((part) => part !== "" && part !== ".");
  if (name.startsWith("/") || parts.includes("..")) throw new Error(`the path "${name}" leads out of it`);
  return parts.join("/");
}
