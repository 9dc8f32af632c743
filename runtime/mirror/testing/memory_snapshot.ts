import assert from "node:assert/strict";
import { mkdirSync, rmSync } from "node:fs";
import { RuntimeError } from "../../lib/errors.ts";
import type { Snapshot } from "../contract.ts";
import { unpackImage } from "./memory_files.ts";
import type { MemoryImage } from "./memory_image.ts";

/**
 * A snapshot of an in-memory copy. The files are unpacked into a temporary directory, which is deleted when
 * the snapshot breaks.
 */
export class MemorySnapshot implements Snapshot {
  readonly #ended = new AbortController();
  readonly #capture: (signal: AbortSignal) => Promise<MemoryImage>;
  #image: MemoryImage | undefined;
  #dir: string | undefined;

  /** `capture` flushes the volume, and returns a clone of its image. */
  constructor(capture: (signal: AbortSignal) => Promise<MemoryImage>) {
    this.#capture = capture;
  }

  get broken(): AbortSignal {
    return this.#ended.signal;
  }

  async take(signal: AbortSignal): Promise<{ isFlushed: boolean }> {
    await this.verify();
    this.#image = await this.#capture(signal).finally(() => this.verify());
    return { isFlushed: true };
  }

  async open(): Promise<string> {
    this.broken.throwIfAborted();
    assert.ok(this.#image, "a snapshot is taken before it is opened");
    if (this.#dir === undefined) {
      this.#dir = `/tmp/hc-snapshot-${crypto.randomUUID()}`;
      mkdirSync(this.#dir, { recursive: true });
      await unpackImage(this.#image, `${this.#dir}/data`).finally(() => this.verify());
    }
    return this.#dir;
  }

  verify(): Promise<void> {
    return Promise.try(() => this.broken.throwIfAborted());
  }

  /** Invalidates the simulated snapshot, so that further use of it fails with `reason`. */
  end(reason: string): void {
    this.#ended.abort(new RuntimeError("unavailable", reason));
    if (this.#dir !== undefined) rmSync(this.#dir, { recursive: true, force: true });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve(this.end("the snapshot is no longer in use"));
  }
}
