import { RuntimeError } from "./errors.ts";
import { reasonOf } from "./reason.ts";

/** Reason and way out for errors that a full disk causes. */
export const DISK_FULL =
  "the node's disk is full; free space with `stop`, `remove`, `image rm` or `volume remove`";

/** Reports whether an error of a system call, a program or containerd says that a disk has no free blocks or inodes. */
export function isDiskFull(error: unknown): boolean {
  return /no space left on device|quota exceeded/i.test(reasonOf(error));
}

/** Returns the error for an `action`, such as `deploy`, that needs space on a full disk. */
export function diskFull(action: string): RuntimeError {
  return new RuntimeError("exhausted", `Cannot ${action}: ${DISK_FULL}`);
}
