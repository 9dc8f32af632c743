import { RuntimeError } from "../../lib/errors.ts";
import type { Call } from "../calls.ts";
import { MAX_DATA_BYTES } from "../frames.ts";
import { checked, cString, libc, O_CLOEXEC, O_NOCTTY, O_NONBLOCK } from "./system.ts";

const AT_EMPTY_PATH = 0x1000, STATX_TYPE = 1, STATX_SIZE = 0x200, S_IFMT = 0o170000, S_IFREG = 0o100000;
/** Size up to which a file is read with a small buffer, in bytes. Allocating a large one takes longer than the read. */
const SMALL_FILE_BYTES = 8 << 10;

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
 * and the permissions of the old file. Nothing is synced, because a sandbox does not outlive its node.
 */
export async function writeFile(path: string, call: Call): Promise<void> {
  const old = statIfExists(path);
  if (old !== undefined && !old.isFile) throw notRegular();
  const target = old === undefined ? path : Deno.realPathSync(path);
  const draft = `${target.slice(0, target.lastIndexOf("/") + 1)}.upload-${crypto.randomUUID()}`;
  using file = Deno.openSync(draft, { write: true, createNew: true, mode: old ? 0o600 : 0o644 });
  try {
    call.widen();
    for await (const { kind, payload } of call.frames()) {
      for (let at = 0; kind === "data" && at < payload.length;) at += file.writeSync(payload.subarray(at));
    }
    if (old !== undefined) {
      if (Deno.uid() === 0) Deno.chownSync(draft, old.uid, old.gid);
      Deno.chmodSync(draft, (old.mode ?? 0o644) & 0o777);
    }
    Deno.renameSync(draft, target);
  } catch (error) {
    Deno.removeSync(draft);
    throw error;
  }
}

function statIfExists(path: string): Deno.FileInfo | undefined {
  try {
    return Deno.statSync(path);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

function notRegular(): RuntimeError {
  return new RuntimeError("invalid", "it is not a regular file");
}
