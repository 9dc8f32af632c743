/**
 * A log is an endless stream of bytes of which only the newest part is kept. Older data is freed by punching a hole at the start of
 * the file. This module calculates the size of the hole.
 *
 * Alternatives have disadvantages. Renaming the file does not rotate it, because the shim keeps its descriptor. Copying and
 * truncating loses data that is appended in between. Removing the start of the file (`fallocate --collapse-range`) shifts all
 * offsets, and after a crash it is unknown whether that happened. A hole needs no space, copies nothing, keeps all offsets, and can
 * be punched again. Its disadvantages: `ls` shows the length of the whole stream (`du` shows the kept size), and programs that read
 * from the start see zeros first.
 */

import type { LogLimits } from "../contract/logs.ts";

/** Length up to which trimming never splits a line, in bytes. A longer line may lose its start. */
export const MAX_UNCUT_LINE_BYTES = 1 << 20;

/** Returns the size in bytes at which a log is trimmed. */
export function capacityOf(limits: LogLimits): number {
  return limits.maxBytes * (limits.maxFiles + 1);
}

/**
 * Returns the offset up to which a log should be trimmed, or undefined while the log is within its limits.
 * `base` is the offset of the log's first kept byte, and `size` the offset of its end.
 */
export function trimTarget(base: number, size: number, limits: LogLimits): number | undefined {
  if (size - base < capacityOf(limits)) return undefined;
  const keep = limits.maxFiles > 0 ? limits.maxBytes * limits.maxFiles : Math.ceil(limits.maxBytes / 2);
  return size - keep;
}

const BASE_DIGITS = 20;

/**
 * Encodes a log's base offset for the `.base` file. The length is constant, so that the file can be
 * overwritten in place.
 */
export function encodeBase(base: number): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(`${String(base).padStart(BASE_DIGITS, "0")}\n`);
}

/**
 * Decodes the stored offset of a log's first retained byte, as written by {@linkcode encodeBase}. Returns
 * undefined if it is invalid.
 */
export function decodeBase(bytes: Uint8Array): number | undefined {
  const match = /^(\d{20})\n$/.exec(new TextDecoder().decode(bytes));
  if (!match) return undefined;
  const base = Number(match[1]);
  return Number.isSafeInteger(base) ? base : undefined;
}
