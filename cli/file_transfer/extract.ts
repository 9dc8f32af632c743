import { lchownSync, lutimesSync } from "node:fs";
import { dirname } from "node:path";
import { ConnectError } from "@connectrpc/connect";
import { runCommand } from "../../runtime/lib/command.ts";
import type { TarEntry } from "../../runtime/lib/tar_entries.ts";
import { openPath } from "../../runtime/trees/resolved_paths.ts";
import { fileProblem } from "../compose/local_files.ts";
import { printable } from "../output/mod.ts";
import { requireUtf8 } from "./file_names.ts";
import { type SparseFile, withoutSparseMaps } from "./sparse_maps.ts";

const SET_ID_BITS = 0o6000;

type NewFile = TarEntry & { sparse?: SparseFile };

export interface ExtractOptions {
  /**
   * Whether files keep the owners and permissions from the archive. Otherwise they belong to the current user, whose umask applies.
   */
  keepsOwners: boolean;
  /** Whether extracted files keep the permissions from the archive even if `keepsOwners` is false. */
  keepsModes?: boolean;
  /** Whether regular files lose their setuid and setgid bits in any case. */
  dropsSetId?: boolean;
  signal: AbortSignal;
}

/**
 * Extracts an untrusted tar archive into an empty directory. Creates entries only in directories that it has
 * created itself, and replaces none, so no link leads it outside. Throws an Error with the reason.
 */
export async function extract(
  archive: AsyncIterable<Uint8Array>,
  directory: string,
  options: ExtractOptions,
): Promise<void> {
  const { unpackEntries } = await import("../../runtime/lib/tar_entries.ts");
  // Hold the directory open, because a workload may be able to replace it with a link.
  using opened = openPath({ realPath: await Deno.realPath(directory) });
  const root = `${opened.path}/.`;
  const directories = new Set([root]);
  const makeDirectory = (path: string) => {
    if (directories.has(path)) return;
    makeDirectory(dirname(path));
    Deno.mkdirSync(path);
    directories.add(path);
  };
  const placeOf = (name: string) => {
    const parts = requireUtf8(name).split("/").filter((part) => part !== "" && part !== ".");
    if (parts.includes("..")) throw new Error("it leads out of the directory");
    const path = [root, ...parts].join("/");
    if (!directories.has(path)) makeDirectory(dirname(path));
    return path;
  };
  const unfinished: TarEntry[] = [];
  const sparseFiles: SparseFile[] = [];
  for await (const entry of unpackEntries(withoutSparseMaps(archive, sparseFiles))) {
    options.signal.throwIfAborted();
    await naming(entry, async () => {
      const path = placeOf(entry.path);
      if (entry.type === "link") return Deno.linkSync(placeOf(entry.linkname!), path);
      if (entry.type === "directory") {
        unfinished.push(entry);
        return makeDirectory(path);
      }
      await create(path, { ...entry, sparse: entry.type === undefined ? sparseFiles.shift() : undefined });
      finish(path, entry, options);
    });
  }
  // Directories come last, because they can be read-only, and each new entry changes their time.
  for (const entry of unfinished.reverse()) {
    await naming(entry, () => finish(placeOf(entry.path), entry, options));
  }
}

/** Adds the entry's name to a local failure. An error of the archive's source stays as it is. */
async function naming({ path }: TarEntry, work: () => Promise<void> | void): Promise<void> {
  try {
    await work();
  } catch (cause) {
    if (cause instanceof ConnectError) throw cause;
    throw new Error(printable(`${path}: ${fileProblem(cause)}`, Infinity), { cause });
  }
}

async function create(path: string, entry: NewFile): Promise<void> {
  if (entry.type === "file" || entry.sparse) return await writeFile(path, entry);
  if (entry.type === "symlink") return Deno.symlinkSync(requireUtf8(entry.linkname!), path);
  if (entry.type !== "fifo") throw new Error("devices are not copied");
  const { code, stderr } = await runCommand({ program: "mkfifo", args: ["--", path], timeoutMs: Infinity });
  if (code !== 0) throw new Error(stderr.trim());
}

async function writeFile(path: string, { content, sizeBytes, sparse }: NewFile): Promise<void> {
  using file = Deno.openSync(path, { createNew: true, write: true, mode: 0o600 });
  const extents = sparse?.extents.values();
  let leftBytes = sparse ? 0 : sizeBytes;
  for await (let data of content) {
    while (data.length > 0) {
      if (leftBytes === 0) {
        const extent = extents?.next().value;
        if (extent === undefined) throw new Error("the archive is damaged");
        file.seekSync(extent.offset, Deno.SeekMode.Start);
        leftBytes = extent.bytes;
      }
      const written = file.writeSync(data.subarray(0, leftBytes));
      data = data.subarray(written);
      leftBytes -= written;
    }
  }
  if (sparse) file.truncateSync(sparse.sizeBytes);
}

/** Sets an entry's owner, permissions and time. */
function finish(
  path: string,
  entry: TarEntry,
  { keepsOwners, keepsModes, dropsSetId }: ExtractOptions,
): void {
  if (keepsOwners) lchownSync(path, entry.uid, entry.gid);
  const allowed = keepsOwners || keepsModes ? 0o7777 : 0o777 & ~Deno.umask();
  const dropped = dropsSetId && entry.type !== "directory" ? SET_ID_BITS : 0;
  if (entry.type !== "symlink") Deno.chmodSync(path, entry.mode & allowed & ~dropped);
  lutimesSync(path, new Date(), new Date(entry.modifiedAtMs));
}
