/**
 * Reads and changes files, with the rights of the helper's own user. A request's user only owns what is created, as in E2B,
 * whose programs write to directories of root without naming a user.
 */

import { RuntimeError } from "../../lib/errors.ts";
import type { Call, Entry, Place, Upload } from "../calls.ts";
import { MAX_DATA_BYTES } from "../frames.ts";
import { describer, setMetadata } from "./entries.ts";
import { checked, cString, libc, O_CLOEXEC, O_NOCTTY, O_NONBLOCK } from "./system.ts";
import { locate, type User } from "./users.ts";

const AT_EMPTY_PATH = 0x1000, STATX_TYPE = 1, STATX_SIZE = 0x200, S_IFMT = 0o170000, S_IFREG = 0o100000;
/** The limit of Linux; see path_resolution(7). */
const MAX_LINK_HOPS = 40;
/** Size up to which a file is read with a small buffer, in bytes. Allocating a large one takes longer than the read. */
const SMALL_FILE_BYTES = 8 << 10;

/** The name of an upload until it is complete. It says whether the upload replaces a file. */
export const DRAFT_NAME = /^\.upload-(new|over)-[-0-9a-f]{36}$/;

/** Sends the content of a regular file. Opening it does not block, even if it is a FIFO. */
export async function readFile(path: string, call: Call): Promise<void> {
  using stack = new DisposableStack();
  const fd = stack.adopt(checked(libc.open(cString(path), O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0)), libc.close);
  const status = new Uint32Array(64); // struct statx, with the mode at byte 28 and the size at byte 40
  checked(libc.statx(fd, cString(""), AT_EMPTY_PATH, STATX_TYPE | STATX_SIZE, status));
  if ((status[7] & S_IFMT) !== S_IFREG) throw notRegular();
  // The size is only a hint: files grow, and those in /proc have none.
  const isSmall = status[10] <= SMALL_FILE_BYTES && status[11] === 0;
  const buffer = new Uint8Array(isSmall ? SMALL_FILE_BYTES : MAX_DATA_BYTES);
  while (!call.signal.aborted) {
    const count = checked(libc.read(fd, buffer, BigInt(buffer.length)));
    if (count === 0) return;
    await call.send("data", buffer.subarray(0, count));
  }
}

/**
 * Creates or replaces a regular file, once all of its content has arrived. Follows symbolic links, and keeps the owner
 * and the permissions of the old file. Only a pause syncs it.
 */
export async function writeFile(upload: Upload, call: Call): Promise<{ path: string }> {
  const { path, owner } = locate(upload);
  const old = statIfExists(path);
  if (old !== undefined && !old.isFile) throw notRegular();
  const target = linkTarget(path);
  if (upload.makesParents && old === undefined) makeDirectories(parentOf(target), owner);
  const draft = `${parentOf(target)}/.upload-${old ? "over" : "new"}-${crypto.randomUUID()}`;
  using file = Deno.openSync(draft, { write: true, createNew: true, mode: old ? 0o600 : 0o644 });
  try {
    setMetadata(draft, upload.metadata ?? {});
    let count = 0;
    for await (const { kind, payload } of call.frames()) {
      if (kind === "data" && ++count === 2) call.widen();
      for (let at = 0; kind === "data" && at < payload.length;) at += file.writeSync(payload.subarray(at));
    }
    if (old !== undefined) {
      if (Deno.uid() === 0) Deno.chownSync(draft, old.uid, old.gid);
      Deno.chmodSync(draft, (old.mode ?? 0o644) & 0o777);
    } else giveTo(owner, draft);
    Deno.renameSync(draft, target);
    return { path };
  } catch (error) {
    Deno.removeSync(draft);
    throw error;
  }
}

export function makeDirectory(place: Place): Entry {
  const { path, owner } = locate(place);
  const old = statIfExists(path);
  if (old?.isDirectory) throw new RuntimeError("already-exists", "it exists already");
  if (old !== undefined) throw new RuntimeError("invalid", "a file has this name");
  makeDirectories(path, owner);
  return describer()(path);
}

export function move(request: Place & { destination: string }): Entry {
  const [source, { path, owner }] = [locate(request).path, locate({ ...request, path: request.destination })];
  Deno.lstatSync(source); // A missing source must not leave new directories.
  makeDirectories(parentOf(path), owner);
  Deno.renameSync(source, path);
  return describer()(path);
}

export async function remove(path: string): Promise<void> {
  if (path === "/") throw new RuntimeError("invalid", "it is the root directory; delete the sandbox instead");
  // A large tree takes long, and must not delay other calls.
  if (statIfExists(path, Deno.lstatSync) !== undefined) await Deno.remove(path, { recursive: true });
}

export function diskSpace(): { usedBytes: number; totalBytes: number } {
  const status = new BigUint64Array(16); // struct statvfs
  checked(libc.statvfs(cString("/"), status));
  const [, blockBytes, blocks, free] = Array.from(status, Number);
  return { usedBytes: (blocks - free) * blockBytes, totalBytes: blocks * blockBytes };
}

/** Returns the path at the end of a chain of symbolic links, which need not exist. */
function linkTarget(path: string, hopsLeft = MAX_LINK_HOPS): string {
  if (!statIfExists(path, Deno.lstatSync)?.isSymlink) return path;
  if (hopsLeft === 0) throw new RuntimeError("invalid", "it has too many symbolic links");
  const next = Deno.readLinkSync(path);
  return linkTarget(next.startsWith("/") ? next : `${parentOf(path)}/${next}`, hopsLeft - 1);
}

function makeDirectories(path: string, owner: User | undefined): void {
  if (path === "" || statIfExists(path) !== undefined) return;
  makeDirectories(parentOf(path), owner);
  Deno.mkdirSync(path, { mode: 0o755 });
  giveTo(owner, path);
}

function giveTo(owner: User | undefined, path: string): void {
  if (owner !== undefined) checked(libc.lchown(cString(path), owner.uid, owner.gid));
}

/** Returns "" for the root directory. */
function parentOf(path: string): string {
  return path.includes("/") ? path.slice(0, path.lastIndexOf("/")) : ".";
}

function statIfExists(path: string, stat = Deno.statSync): Deno.FileInfo | undefined {
  try {
    return stat(path);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

function notRegular(): RuntimeError {
  return new RuntimeError("invalid", "it is not a regular file");
}
