/**
 * Verifies the files of a repository on the node that stores them. Each file's name is the SHA-256 of its
 * content, so this needs neither the password nor the network.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import { type Reading, ReadingSchema } from "../../../../proto/gen/hypercore/v1/backup_pb.ts";
import { RuntimeError } from "../../../../runtime/lib/errors.ts";
import type { FileName, RepositoryFiles } from "../repository.ts";
import { dueParts, partOf } from "./schedule.ts";

/** Size of the blocks in which a disk loses data, in bytes. */
const BLOCK_BYTES = 4_096;

export interface ReadBackOptions {
  /** The result of the previous check of the repository's files for damage. */
  last: Reading;
  /** Whether to verify all files of the backup repository, including those that are not due for a check. */
  isFull: boolean;
  /**
   * Overwrites a damaged file of the backup repository with `content`, the parts of the file that can still
   * be read.
   */
  rewrite: (file: FileName, content: ReadableStream<Uint8Array>) => Promise<void>;
  /** The current time, in milliseconds since the epoch. */
  nowMs: number;
  signal: AbortSignal;
}

/**
 * Verifies the data files that are due, along with all indexes and snapshots. Always rechecks the files that
 * were faulty before. An I/O error may be transient, so it marks a file as damaged only if the next day's
 * read fails too. Other errors are thrown.
 */
export async function readBack(
  files: Pick<RepositoryFiles, "list" | "read">,
  { last, isFull, rewrite, nowMs, signal }: ReadBackOptions,
): Promise<Reading> {
  const parts = dueParts(last, nowMs);
  const isDue = parts.length > 0;
  const next = create(ReadingSchema, {
    readPart: parts.at(-1) ?? last.readPart,
    readAtMs: isDue ? BigInt(nowMs) : last.readAtMs,
  });
  const suspects = new Set([...last.damaged, ...last.unreadable]);
  if (!isDue && !isFull && suspects.size === 0) return next;
  for (const type of ["data", "index", "snapshots"] as const) {
    for await (const file of files.list(type, signal)) {
      const { name } = file;
      const hasTurn = type === "data" ? parts.includes(partOf(name)) : isDue;
      if (!hasTurn && !isFull && !suspects.has(name)) continue;
      let fault = await faultOf(files, { file, signal });
      if (fault === "unreadable" && isDue && last.unreadable.includes(name)) {
        await rewrite(file, ReadableStream.from(readableBlocks(files, { file, signal })));
      }
      fault &&= await faultOf(files, { file, signal });
      if (fault !== undefined) next[fault].push(name);
    }
  }
  return next;
}

/**
 * Returns whether an error is EIO, which a disk or a checksumming file system reports for a damaged block.
 */
export function isIoError(error: unknown): boolean {
  return error instanceof Error && error.message.includes("(os error 5)");
}

interface FileOptions {
  file: FileName & { size: number };
  signal: AbortSignal;
}

async function faultOf(
  files: Pick<RepositoryFiles, "read">,
  { file, signal }: FileOptions,
): Promise<"damaged" | "unreadable" | undefined> {
  const hash = createHash("sha256");
  try {
    for await (const chunk of files.read(file, { offset: 0 })) {
      signal.throwIfAborted();
      hash.update(chunk);
    }
  } catch (error) {
    if (isIoError(error)) return "unreadable";
    // A backup has deleted the file in the meantime.
    if (error instanceof RuntimeError && error.code === "not-found") return undefined;
    throw error;
  }
  return hash.digest("hex") === file.name ? undefined : "damaged";
}

/** Yields the content of a file, with zeros in place of the blocks that cannot be read. */
async function* readableBlocks(
  files: Pick<RepositoryFiles, "read">,
  { file, signal }: FileOptions,
): AsyncGenerator<Uint8Array> {
  for (let offset = 0; offset < file.size; offset += BLOCK_BYTES) {
    signal.throwIfAborted();
    const length = Math.min(BLOCK_BYTES, file.size - offset);
    yield* await Array.fromAsync(files.read(file, { offset, length })).catch((error) => {
      if (!isIoError(error)) throw error;
      return [new Uint8Array(length)];
    });
  }
}
