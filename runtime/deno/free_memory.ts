import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { libc } from "./c_library.ts";

/** Interval at which unused memory is returned, milliseconds. */
const TRIM_INTERVAL_MS = 30_000;

/**
 * Collects the garbage of this thread, and returns unused heap memory to the operating system (`malloc_trim`). After startup, this
 * frees what Deno used to load the program. Until disposal it returns memory periodically, because glibc keeps what a burst of work has
 * used. Throws RuntimeError like {@linkcode libc}.
 */
export function returnFreeMemory(): Disposable {
  collectGarbage();
  const trim = () => libc.malloc_trim?.(0n);
  trim();
  const timer = setInterval(trim, TRIM_INTERVAL_MS);
  return {
    [Symbol.dispose]() {
      clearInterval(timer);
    },
  };
}

/** Runs a full garbage collection. V8 only has a function for it in contexts that are created with `--expose-gc`. */
export function collectGarbage(): void {
  setFlagsFromString("--expose-gc");
  try {
    runInNewContext("gc")();
  } finally {
    // V8 ignores compiled code that was stored with other flags.
    setFlagsFromString("--no-expose-gc");
  }
}
