import { existsSync } from "node:fs";
import { allocateFile, syncDirectory } from "./lib/files.ts";
import type { Log } from "./lib/log.ts";
import { reasonOf } from "./lib/errors.ts";

/** Name of the file in the data directory that holds space. */
export const HELD_SPACE_FILE = "reserve";

/**
 * Disk space that a preallocated file keeps from workloads. One call of fallocate(2) takes all free space before any watch can react, and
 * a stopped workload keeps its files, so only space that was held is certain to be there afterwards. Its methods log
 * errors, and do not throw them.
 */
export class HeldSpace {
  readonly #dir: string;
  readonly #path: string;
  readonly #log: Log;
  #isHeld = false;

  constructor(dataDir: string, log: Log) {
    this.#dir = dataDir;
    this.#path = `${dataDir}/${HELD_SPACE_FILE}`;
    this.#log = log;
  }

  /** Holds this number of bytes. Has no effect if it was called since the last release. */
  async hold(bytes: number): Promise<void> {
    if (this.#isHeld) return;
    this.#isHeld = true;
    try {
      if (existsSync(this.#path) && Deno.statSync(this.#path).size === bytes) return;
      await Deno.writeFile(this.#path, new Uint8Array(), { mode: 0o600 });
      if (!await allocateFile(this.#path, bytes)) throw new Error("the file system does not support it");
    } catch (error) {
      this.#log.warn("cannot hold a reserve of disk space", { path: this.#path, reason: reasonOf(error) });
    }
  }

  /** Frees the space, also if an earlier agent has held it. */
  async release(): Promise<void> {
    try {
      await Deno.remove(this.#path);
      // Some file systems reuse blocks only after their journal has recorded the deletion.
      await syncDirectory(this.#dir);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return;
      this.#log.warn("cannot free the reserve of disk space", { path: this.#path, reason: reasonOf(error) });
    } finally {
      this.#isHeld = false;
    }
  }
}
