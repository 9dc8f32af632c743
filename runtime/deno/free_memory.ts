import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { repeat } from "../lib/repeat.ts";
import { libc } from "./c_library.ts";

/** How often unused memory is returned to the operating system, in milliseconds. */
const TRIM_INTERVAL_MS = 30_000;

/**
 * Runs a garbage collection on this thread, and returns unused heap memory to the operating system
 * (`malloc_trim`). After startup, this frees the memory that Deno used to load the program. Trimming then
 * repeats periodically until disposal, because glibc keeps the memory that a burst of work has used. Throws
 * RuntimeError like {@linkcode libc}.
 */
export function returnFreeMemory(): Disposable {
  collectGarbage();
  const trim = () => libc.malloc_trim?.(0n);
  trim();
  return repeat(trim, { everyMs: TRIM_INTERVAL_MS });
}

/**
 * Runs a full garbage collection. V8 exposes its `gc` function only in contexts that are created while the
 * flag `--expose-gc` is set.
 */
export function collectGarbage(): void {
  setFlagsFromString("--expose-gc");
  try {
    runInNewContext("gc")();
  } finally {
    setFlagsFromString("--no-expose-gc");
  }
}
