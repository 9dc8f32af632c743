import assert from "node:assert/strict";
import { Mutex } from "async-mutex";
import { AbortScope, sleep, untilAborted } from "../../lib/async.ts";
import { isDiskFull, reasonOf, RuntimeError, wrapError } from "../../lib/errors.ts";
import { removeAll } from "../../lib/files.ts";
import type { CopyContext } from "../context.ts";
import type { Snapshot } from "../contract.ts";
import type { FrontEnd } from "../front_end.ts";
import type { Image } from "../image.ts";
import { NbdClient } from "../nbd.ts";
import type { Slot } from "./slot.ts";
import { SnapshotDisk } from "./snapshot_disk.ts";
import { SnapshotMount } from "./snapshot_mount.ts";
import { type Flushable, WriteBack } from "./write_back.ts";

/** How often to check that a volume's snapshot is still intact, in milliseconds. */
const WATCH_MS = 1_000;
/**
 * Timeout of the read that checks whether a snapshot is intact. It is long because the read may have to wait
 * while a failed mirror is being dropped.
 */
const PROBE_LIMITS = { timeoutMs: 120_000, ignoresStalls: true };
const DISK_FULL =
  "the disk of its node has too little free space to keep the blocks that are overwritten while the snapshot exists; free space there";

/** The parts of a mounted volume that its snapshots use. */
export interface VolumeParts {
  image: Image;
  front: FrontEnd;
  fileSystem: Flushable;
}

/**
 * A snapshot of a mounted volume. It occupies one of the volume's fixed number of snapshot slots. When it
 * ends for any reason, its daemon, mount and filter are removed at once, without waiting for disposal.
 */
export class QemuSnapshot implements Snapshot {
  /**
   * Resolves after the snapshot has ended and its daemon, mount and filter are removed. If the removal fails,
   * the snapshot's directory remains, so that a later sweep finds it.
   */
  readonly removed: Promise<void>;
  readonly #context: CopyContext;
  readonly #parts: VolumeParts;
  readonly #slot: Slot;
  readonly #disk: SnapshotDisk;
  readonly #mount: SnapshotMount;
  readonly #writeBack: WriteBack;
  readonly #ended = new AbortController();
  /** Serializes the snapshot's steps, its probes and its removal. */
  readonly #turn = new Mutex();
  #taken: { unflushedSinceMs?: number } | undefined;
  #probe: NbdClient | undefined;

  constructor(context: CopyContext, { slot, ...parts }: VolumeParts & { slot: Slot }) {
    this.#context = context;
    this.#parts = parts;
    this.#slot = slot;
    this.#disk = new SnapshotDisk(context, slot.name);
    this.#mount = new SnapshotMount(context, slot.name);
    this.#writeBack = new WriteBack(parts.fileSystem);
    this.removed = new Promise((resolve) =>
      this.broken.addEventListener("abort", () => resolve(this.#remove()))
    );
  }

  get broken(): AbortSignal {
    return this.#ended.signal;
  }

  /**
   * Does the slow part of taking a snapshot while the workload still runs. No other snapshot may be using the
   * same `slot`, the place in the volume's QEMU daemon at which a snapshot is attached.
   */
  async prepare(signal: AbortSignal): Promise<void> {
    await this.#step(async (signal) => {
      const { image, front } = this.#parts;
      await this.#disk.start(image, { sizeBytes: await front.sizeBytes(signal), signal });
      await front.session((monitor) => this.#slot.prepare(monitor, this.#disk.target), signal);
      await this.#writeBack.converge(signal);
    }, signal);
    Promise.all([this.#writeBack.keepUp(this.broken), this.#watch()]).catch((error) => this.#fail(error));
  }

  take(signal: AbortSignal): Promise<{ isFlushed: boolean }> {
    assert.equal(this.#taken, undefined, "a snapshot is taken once");
    return this.#step(async (signal) => {
      const unflushedSinceMs = await this.#writeBack.finish(signal);
      await this.#parts.front.session((monitor) => this.#slot.insert(monitor), signal);
      this.#taken = { unflushedSinceMs };
      return { isFlushed: unflushedSinceMs === undefined };
    }, signal);
  }

  open(): Promise<string> {
    return this.#step(async (signal) => {
      assert.ok(this.#taken, "a snapshot is taken before it is opened");
      if (this.#probe === undefined) {
        const { front } = this.#parts;
        await front.session((monitor) => this.#slot.addProbe(monitor), signal);
        using scope = new AbortScope([signal], PROBE_LIMITS);
        this.#probe = await NbdClient.open(front.daemon, { name: this.#slot.probe, signal: scope.signal });
        await this.#mount.mount(this.#disk.device, { ...this.#taken, signal });
      }
      return this.#mount.root;
    });
  }

  verify(): Promise<void> {
    return this.#step(async (signal) => {
      await untilAborted(this.#disk.verify(), signal);
      await this.#check();
    });
  }

  /** Ends the snapshot, unless it has already ended. Returns {@linkcode removed}. */
  end(reason: string): Promise<void> {
    this.#ended.abort(new RuntimeError("unavailable", reason));
    return this.removed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.end("the snapshot is no longer in use");
  }

  /**
   * Runs `work` under the snapshot's lock. If `work` fails, the snapshot is discarded and can no longer be
   * used.
   */
  async #step<T>(work: (signal: AbortSignal) => Promise<T>, signal?: AbortSignal): Promise<T> {
    using scope = new AbortScope([this.broken, signal]);
    try {
      return await this.#turn.runExclusive(() => {
        scope.signal.throwIfAborted();
        return work(scope.signal);
      });
    } catch (error) {
      await this.#fail(error);
      throw this.broken.reason;
    }
  }

  async #fail(cause: unknown): Promise<void> {
    const isFull = isDiskFull(reasonOf(cause)) || await this.#disk.hasFilledDisk();
    this.#ended.abort(
      isFull ? new RuntimeError("exhausted", DISK_FULL, { cause }) : wrapError(cause, "unavailable"),
    );
  }

  async #watch(): Promise<never> {
    for (;;) {
      await sleep(WATCH_MS, this.broken);
      await this.#step(() => this.#check());
    }
  }

  /**
   * Throws if the snapshot may have returned wrong data. If QEMU fails to save a block's old content, it
   * marks the snapshot as broken before it overwrites the block. A successful test read therefore proves that
   * all earlier reads were correct.
   */
  async #check(): Promise<void> {
    await this.#disk.check();
    this.#mount.check();
    if (this.#probe === undefined) return;
    using scope = new AbortScope([this.broken], PROBE_LIMITS);
    await untilAborted(this.#probe.probeRead(), scope.signal).catch((cause) => {
      if (scope.signal.aborted) throw new Error("the volume's storage daemon does not respond", { cause });
      throw new Error("data that was overwritten meanwhile could not be saved; check the disk of its node", {
        cause,
      });
    });
  }

  /**
   * Removes the snapshot's mount, its daemon and its copy-before-write filter. The filter comes last, because
   * it lives in the volume's QEMU daemon, which does not respond while a write waits for a mirror. Never
   * throws.
   */
  async #remove(): Promise<void> {
    const { front } = this.#parts;
    const dir = `${this.#context.dir}/${this.#slot.name}`;
    try {
      await this.#disk.interrupt();
      await this.#turn.waitForUnlock();
      this.#probe?.[Symbol.dispose]();
      await this.#disk.remove();
      await this.#mount.remove();
      await front.session((monitor) => this.#slot.clear(monitor)).catch(async (error) => {
        if (await front.daemon.process() !== undefined) throw error;
      });
      await removeAll(dir);
    } catch (error) {
      this.#context.log.warn("cannot remove a snapshot yet", { dir, reason: reasonOf(error) });
    }
  }
}
