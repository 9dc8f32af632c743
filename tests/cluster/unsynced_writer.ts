import assert from "node:assert/strict";
import { closeSync, openSync, readFileSync, writeSync } from "node:fs";
import type { MemoryEngine } from "../../runtime/testing/memory_engine.ts";

/** Time between two lines, milliseconds. */
const WRITE_MS = 20;

/**
 * Stands in for the process of a container that appends to a file without syncing, until it is stopped. It writes its last line during the
 * stop, so a copy or flush that comes too early always misses something.
 */
export class UnsyncedWriter implements Disposable {
  readonly #file: number;
  readonly #timer: ReturnType<typeof setInterval>;
  #written = "";
  #isStopped = false;

  /** Empties the file at `path`, and writes there until the container `id` ends. */
  constructor(engine: MemoryEngine, { id, path }: { id: string; path: string }) {
    this.#file = openSync(path, "w");
    this.#timer = setInterval(() => this.#append(crypto.randomUUID()), WRITE_MS);
    const exit = engine.exit.bind(engine);
    engine.exit = (ended, exitCode) => {
      if (ended === id) this[Symbol.dispose]();
      exit(ended, exitCode);
    };
  }

  /** Starts a writer for the running container of an image. */
  static async start(
    engine: MemoryEngine,
    { image, path }: { image: string; path: string },
  ): Promise<UnsyncedWriter> {
    const container = (await engine.list()).find((each) => each.image === image && each.status === "running");
    assert(container !== undefined, `no container of ${image} runs`);
    return new UnsyncedWriter(engine, { id: container.id, path });
  }

  /** Asserts that the container was stopped, and that the file at `path` has all that it wrote. */
  assertKeptAt(path: string): void {
    assert(this.#isStopped, "the writer was never stopped");
    assert.equal(readFileSync(path, "utf8"), this.#written, `unsynced writes are missing in ${path}`);
  }

  [Symbol.dispose](): void {
    if (this.#isStopped) return;
    this.#isStopped = true;
    clearInterval(this.#timer);
    this.#append("stopped");
    closeSync(this.#file);
  }

  #append(line: string): void {
    writeSync(this.#file, `${line}\n`);
    this.#written += `${line}\n`;
  }
}
