import { Buffer } from "node:buffer";
// @ts-types="@types/tar-stream"
import { extract } from "tar-stream";
import type { RamFile } from "../engine.ts";
import { cannot } from "../lib/errors.ts";
import { directories, ignoreMissing } from "../lib/files.ts";
import type { SpecMount } from "../oci/spec.ts";
import { IDS_PER_CONTAINER } from "../userns/id_ranges.ts";
import type { MountCalls } from "../userns/mount_calls.ts";

/**
 * ramfs with a container's files, mounted on the host until disposal. Dispose of it once the container's task is created, because
 * the task has its own mounts of the files.
 */
export interface MountedFiles extends AsyncDisposable {
  /** Read-only bind mounts for the container's OCI spec. */
  readonly mounts: SpecMount[];
}

/**
 * Provides containers with files that must never be written to a disk, such as secrets. Each start of a container creates a new
 * ramfs, which is never swapped. The ramfs stays mounted on the host only until the task is created.
 */
export class RamFiles {
  readonly #dir: string;
  readonly #calls: Pick<MountCalls, "mountMemory" | "unmount">;

  constructor(stateDir: string, calls: Pick<MountCalls, "mountMemory" | "unmount">) {
    this.#dir = `${stateDir}/files`;
    this.#calls = calls;
  }

  /**
   * Writes a container's files to a file system in memory, and returns their mounts. `firstHostId` is the uid
   * and gid that the container's root has on the host; it is absent if the container has no user namespace.
   * Throws `invalid` if a file's owner does not exist in the container.
   */
  async mount(
    id: string,
    { files, firstHostId }: { files: readonly RamFile[]; firstHostId?: number },
  ): Promise<MountedFiles> {
    const release = () => this.release(id);
    if (files.length === 0) return { mounts: [], [Symbol.asyncDispose]: () => Promise.resolve() };
    const dir = `${this.#dir}/${id}`;
    await release();
    await Deno.mkdir(this.#dir, { recursive: true, mode: 0o711 });
    await Deno.mkdir(dir, { mode: 0o700 });
    try {
      this.#calls.mountMemory(dir);
      const root = firstHostId ?? 0;
      // Give the directory to the container's root, so that no other user of the host can read its files.
      await Deno.chown(dir, root, root);
      await Deno.chmod(dir, 0o700);
      const mounts: SpecMount[] = [];
      for (const [i, file] of files.entries()) {
        const source = `${dir}/${i}`;
        await write(source, file, firstHostId);
        const options = ["bind", "rprivate", "ro", "nosuid", "nodev"];
        mounts.push({ destination: file.target, type: "bind", source, options });
      }
      return { mounts, [Symbol.asyncDispose]: release };
    } catch (error) {
      await release();
      throw error;
    }
  }

  /** Unmounts a container's files on the host, also after a crash of the agent that mounted them. Idempotent. */
  async release(id: string): Promise<void> {
    const dir = `${this.#dir}/${id}`;
    this.#calls.unmount(dir);
    await Deno.remove(dir).catch(ignoreMissing);
  }

  /** Returns the ids of containers whose files are still mounted on the host, e.g. after a crash of the agent. */
  owners(): Promise<string[]> {
    return directories(this.#dir);
  }
}

async function write(path: string, file: RamFile, firstHostId: number | undefined): Promise<void> {
  const { target, data, mode, isDirectory } = file;
  const unknown = [file.uid, file.gid].find((id) => id >= IDS_PER_CONTAINER);
  if (firstHostId !== undefined && unknown !== undefined) {
    const reason = `its owner ${unknown} is not in the container's user namespace, which has the ids ` +
      `0 to ${IDS_PER_CONTAINER - 1}`;
    throw cannot(`create file "${target}"`, "invalid", reason);
  }
  const [uid, gid] = [file.uid, file.gid].map((id) => (firstHostId ?? 0) + id);
  if (isDirectory) {
    await Deno.mkdir(path);
    await unpackDirectory(data, { dir: path, uid, gid });
  } else await Deno.writeFile(path, data);
  await Deno.chown(path, uid, gid);
  await Deno.chmod(path, mode);
}

/** Permissions of parent directories that the archive does not list. */
const DIRECTORY_MODE = 0o755;

/**
 * Extracts a tar archive into `dir`, an empty directory without concurrent writers. All entries are owned by `uid:gid`. Throws
 * `invalid` for path traversal, and for entries other than regular files, directories and symbolic links.
 */
export async function unpackDirectory(
  archive: Uint8Array,
  { dir, uid, gid }: { dir: string; uid: number; gid: number },
): Promise<void> {
  const made = new Set([""]);
  const makeDirectory = (path: string, mode: number) => {
    if (!made.has(path)) {
      makeDirectory(path.slice(0, Math.max(0, path.lastIndexOf("/"))), DIRECTORY_MODE);
      // This call fails if the archive has already created a symbolic link at the path. That is intended,
      // because the link could lead out of `dir`.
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
    throw cannot("unpack a directory", "invalid", (cause as Error).message, { cause });
  }
}

/** Removes "." and duplicate slashes from a relative path. Throws an Error for absolute paths and for paths with "..". */
function normalize(name: string): string {
  const parts = name.split("/").filter((part) => part !== "" && part !== ".");
  if (name.startsWith("/") || parts.includes("..")) {
    throw new Error(`the path "${name}" points outside the archive`);
  }
  return parts.join("/");
}
