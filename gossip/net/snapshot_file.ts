import { Mutex } from "async-mutex";
import type { SerfEvent } from "../serf/events.ts";
import {
  MAX_SNAPSHOT_BYTES,
  type Replay,
  replaySnapshot,
  type SnapshotClocks,
  SnapshotLog,
} from "../serf/snapshot.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { Clock } from "./transport.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

const FLUSH_MS = 500;

/**
 * Snapshot file, from which a restarted node restores its Lamport clocks and the addresses of the members. Appends
 * changes every 500 ms, and compacts the file when it has grown.
 */
export class SnapshotFile implements AsyncDisposable {
  readonly #path: string;
  readonly #lines: SnapshotLog;
  readonly #clock: Clock;
  readonly #log: Log;
  readonly #readClocks: () => SnapshotClocks;
  #pending = "";
  #cancel: (() => void) | undefined;
  readonly #writing = new Mutex();
  #closed = false;

  private constructor(
    options: {
      path: string;
      lines: SnapshotLog;
      clock: Clock;
      log: Log;
      readClocks: () => SnapshotClocks;
    },
  ) {
    this.#path = options.path;
    this.#lines = options.lines;
    this.#clock = options.clock;
    this.#log = options.log;
    this.#readClocks = options.readClocks;
  }

  /**
   * Reads Serf's snapshot file. Returns an empty snapshot if the file does not exist; throws an Error if it
   * cannot be read.
   */
  static async read(
    path: string,
    options: { rejoinAfterLeave?: boolean },
  ): Promise<{ replay: Replay; bytes: number }> {
    try {
      const { size } = await Deno.stat(path);
      if (size > MAX_SNAPSHOT_BYTES) {
        throw new Error(`it has ${size} bytes, the limit is ${MAX_SNAPSHOT_BYTES}`);
      }
      const text = await Deno.readTextFile(path);
      return { replay: replaySnapshot(text, options), bytes: text.length };
    } catch (cause) {
      if (cause instanceof Deno.errors.NotFound) return { replay: replaySnapshot(""), bytes: 0 };
      const reason = reasonOf(cause);
      throw new Error(`Cannot read snapshot "${path}": ${reason}`, { cause });
    }
  }

  /** Opens a snapshot file for appending. `replay` and `bytes` are the result of {@linkcode read}. */
  static open(
    options: {
      path: string;
      replay: Replay;
      bytes: number;
      clock: Clock;
      log: Log;
      readClocks: () => SnapshotClocks;
    },
  ): SnapshotFile {
    const { path, clock, log, readClocks } = options;
    const file = new SnapshotFile({
      path,
      clock,
      log,
      readClocks,
      lines: new SnapshotLog(options.replay, options.bytes),
    });
    file.#arm();
    return file;
  }

  /** Queues a Serf event for the next write to the snapshot file. */
  event(event: SerfEvent): void {
    if (!this.#closed) this.#pending += this.#lines.event(event);
  }

  /**
   * Records in Serf's snapshot file that this node has left the cluster. Resolves when the file has been
   * written.
   */
  async leave(): Promise<void> {
    this.#pending += this.#lines.leave();
    this.#flush();
    await this.#writing.runExclusive(() => {}); // Wait for the writes that were queued earlier.
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#closed) return;
    this.#cancel?.();
    this.#flush();
    this.#closed = true;
    await this.#writing.waitForUnlock();
  }

  #arm(): void {
    this.#cancel = this.#clock.after(FLUSH_MS, () => {
      this.#flush();
      this.#arm();
    });
  }

  #flush(): void {
    this.#pending += this.#lines.clocks(this.#readClocks());
    const text = this.#pending;
    this.#pending = "";
    if (text === "") return;
    const compacted = this.#lines.wantsCompaction ? this.#lines.compact() : undefined;
    void this.#writing.runExclusive(() => this.#write(text, compacted));
  }

  async #write(text: string, compacted: string | undefined): Promise<void> {
    try {
      if (compacted === undefined) {
        await Deno.writeTextFile(this.#path, text, { append: true, mode: 0o600 });
      } else {
        await Deno.writeTextFile(`${this.#path}.compact`, compacted, { mode: 0o600 });
        // Sync before the rename. Otherwise, a power failure could replace the list of known members with an
        // empty file.
        using file = await Deno.open(`${this.#path}.compact`);
        await file.sync();
        await Deno.rename(`${this.#path}.compact`, this.#path);
      }
    } catch (error) {
      this.#log.error("cannot write gossip snapshot", {
        path: this.#path,
        reason: reasonOf(error),
      });
    }
  }
}
