/**
 * Makes files sparse again after they were restored from a backup. A restore leaves holes only for long runs
 * of zeros. The agent makes the system calls itself, outside its main thread, because fallocate(1) would need
 * one process per file.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { cString, libcAsync } from "../deno/c_library.ts";
import { type ForeignFile, openRoot } from "../trees/foreign_trees.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { FileHelper } from "./file_helper.ts";

/** Minimum size of a file that {@linkcode digHoles} examines, in bytes. */
export const MIN_SPARSE_BYTES = 1 << 20;
const BLOCK_BYTES = 4_096;
const READ_BYTES = 4 << 20;
const ZEROS = Buffer.alloc(BLOCK_BYTES);

const [O_RDWR, O_NOATIME, O_CLOEXEC] = [0o2, 0o1000000, 0o2000000];
const [KEEP_SIZE, PUNCH_HOLE, SEEK_DATA] = [0x1, 0x2, 3];
const [AT_EMPTY_PATH, STATX_MTIME, UTIME_OMIT] = [0x1000, 0x40, (1n << 30n) - 2n];
/**
 * Length of `struct statx`, and offset of its field `stx_mtime` (seconds, then nanoseconds), in 64-bit words.
 */
const [STATX_WORDS, MTIME_WORD] = [32, 14];
const [NO_PATH, CAPABILITIES] = [cString(""), cString("security.capability")];
const MAX_CAPABILITIES_BYTES = 64;

/**
 * Turns blocks of zeros in a directory's large files into holes, and preserves the files' attributes. No
 * other program may use the directory meanwhile. A file system that does not support holes is not an error.
 * Throws `failed` if a file cannot be read, or if its attributes cannot be restored.
 */
export async function digHoles(path: string, signal = new AbortController().signal): Promise<void> {
  const args = [path, "-type", "f", "-size", `+${MIN_SPARSE_BYTES - 1}c`, "-printf", "%P\\0"];
  await using find = new FileHelper("find", args, { readable: [path], signal });
  using root = openRoot(path);
  const buffer = Buffer.alloc(READ_BYTES);
  for await (const name of namesIn(find.output)) {
    using file = root.open(name);
    await digFile(file, { buffer, signal }).catch((cause) => {
      signal.throwIfAborted();
      throw cannot(`make "${name}" sparse`, "failed", reasonOf(cause), { cause });
    });
  }
  await find.end();
}

async function digFile(
  file: ForeignFile,
  { buffer, signal }: { buffer: Buffer<ArrayBuffer>; signal: AbortSignal },
): Promise<void> {
  const path = cString(file.path);
  const fd = checked("open", await libcAsync.open(path, O_RDWR | O_NOATIME | O_CLOEXEC));
  try {
    const { size } = await Deno.stat(file.path);
    let restoreAttributes: (() => Promise<void>) | undefined;
    for (let offset = 0; offset < size; offset += READ_BYTES) {
      signal.throwIfAborted();
      // Skip existing holes.
      offset = Number(await libcAsync.lseek(fd, BigInt(offset), SEEK_DATA));
      if (offset < 0) break; // There is no more data: the rest of the file is a hole.
      const length = checked("read", await libcAsync.read(fd, buffer, BigInt(READ_BYTES)));
      if (length !== Math.min(READ_BYTES, size - offset)) throw new Error("a part of it cannot be read");
      for (const [from, to] of zeroRanges(buffer.subarray(0, length))) {
        restoreAttributes ??= await saveAttributes(fd);
        // A failure is ignored, because the zeros then simply stay allocated.
        await libcAsync.fallocate(fd, PUNCH_HOLE | KEEP_SIZE, BigInt(offset + from), BigInt(to - from));
      }
    }
    await restoreAttributes?.();
  } finally {
    await libcAsync.close(fd);
  }
}

/**
 * Saves the attributes that punching a hole changes: a file's modification time and capabilities. Returns a
 * function that restores them.
 */
async function saveAttributes(fd: number): Promise<() => Promise<void>> {
  const status = new BigInt64Array(STATX_WORDS);
  const capabilities = new Uint8Array(MAX_CAPABILITIES_BYTES);
  checked("statx", await libcAsync.statx(fd, NO_PATH, AT_EMPTY_PATH, STATX_MTIME, status));
  const times = BigInt64Array.of(0n, UTIME_OMIT, status[MTIME_WORD], status[MTIME_WORD + 1]);
  const size = await libcAsync.fgetxattr(fd, CAPABILITIES, capabilities, BigInt(capabilities.length));
  return async () => {
    if (size > 0) checked("fsetxattr", await libcAsync.fsetxattr(fd, CAPABILITIES, capabilities, size, 0));
    checked("futimens", await libcAsync.futimens(fd, times));
  };
}

/** Returns the start and end offsets, in bytes, of each run of blocks that contain only zeros. */
function zeroRanges(data: Buffer): [number, number][] {
  const ranges: [number, number][] = [];
  for (let at = 0; at < data.length; at += BLOCK_BYTES) {
    if (data[at] !== 0) continue;
    const block = data.subarray(at, at + BLOCK_BYTES);
    const last = ranges.at(-1);
    if (!block.equals(ZEROS.subarray(0, block.length))) continue;
    if (last?.[1] === at) last[1] += BLOCK_BYTES;
    else ranges.push([at, at + BLOCK_BYTES]);
  }
  return ranges;
}

/**
 * Yields the NUL-separated names in the output of `find`. The names are bytes, because they need not be valid
 * UTF-8.
 */
async function* namesIn(output: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer> {
  let rest = Buffer.alloc(0);
  for await (const chunk of output) {
    rest = Buffer.concat([rest, chunk]);
    for (let end = rest.indexOf(0); end >= 0; end = rest.indexOf(0)) {
      yield rest.subarray(0, end);
      rest = rest.subarray(end + 1);
    }
  }
}

/**
 * Returns the result of a system call, or throws if the call failed. The error has no errno, because only the
 * thread that made the call can read it.
 */
function checked(call: string, result: number | bigint): number {
  if (result < 0) throw new Error(`the system call ${call} has failed`);
  return Number(result);
}
