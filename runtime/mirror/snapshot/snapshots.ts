import { existsSync } from "node:fs";
import { untilAborted } from "../../lib/async.ts";
import { RuntimeError } from "../../lib/errors.ts";
import type { CopyContext } from "../context.ts";
import { type Snapshot, SNAPSHOT_REASONS } from "../contract.ts";
import { type Slot, SLOTS } from "./slot.ts";
import { QemuSnapshot, type VolumeParts } from "./snapshot.ts";

/**
 * The snapshots of a volume copy. Each snapshot has a directory on disk. A directory that has no snapshot
 * object here is a leftover, from an earlier agent or from a failed removal.
 */
export class Snapshots {
  readonly #context: CopyContext;
  readonly #parts: VolumeParts;
  readonly #bySlot = new Map<Slot, QemuSnapshot>();
  /** The reasons why snapshots are currently forbidden. */
  readonly #bans = new Set<{ reason: string }>();
  #inUse = new AbortController();
  /** Whether leftover snapshots may exist, as they may at the agent's start and after each removal. */
  #needsSweep = true;

  constructor(context: CopyContext, parts: VolumeParts) {
    this.#context = context;
    this.#parts = parts;
  }

  /** A signal that is aborted if the volume has a snapshot, or as soon as one is created. */
  get inUse(): AbortSignal {
    return this.#inUse.signal;
  }

  /**
   * Prepares a snapshot of the volume, without taking it yet. Throws `exhausted` if the volume has too many
   * snapshots. Implements `Primary.prepareSnapshot`.
   */
  async prepare(signal: AbortSignal): Promise<Snapshot> {
    await untilAborted(this.#removeLeftovers(), signal);
    const [ban] = this.#bans;
    if (ban !== undefined) throw new RuntimeError("unavailable", ban.reason);
    const slot = SLOTS.find((slot) => !this.#bySlot.has(slot) && !this.#hasDirectory(slot));
    if (slot === undefined) throw new RuntimeError("exhausted", SNAPSHOT_REASONS.tooMany);
    const snapshot = this.#occupy(slot);
    await snapshot.prepare(signal);
    return snapshot;
  }

  /** Starts removing leftover snapshots in the background, if there may be any. */
  sweep(): void {
    if (!this.#needsSweep) return;
    this.#needsSweep = false;
    void this.#removeLeftovers();
  }

  /**
   * Removes the volume snapshots that earlier backups or exports have left behind, and waits until all
   * snapshots that are no longer in use are gone. Never throws.
   */
  async #removeLeftovers(): Promise<void> {
    await Promise.all(SLOTS.map((slot) => {
      const known = this.#bySlot.get(slot);
      if (known !== undefined) return known.broken.aborted && known.removed;
      return this.#hasDirectory(slot) &&
        this.#occupy(slot).end("the snapshot is left over from an earlier backup or export");
    }));
  }

  /**
   * Cancels all snapshots of the volume, without waiting for their removal. New snapshots are refused until
   * the returned object is disposed.
   */
  ban(reason: string): Disposable {
    const ban = { reason };
    this.#bans.add(ban);
    for (const snapshot of this.#bySlot.values()) void snapshot.end(reason);
    return { [Symbol.dispose]: () => void this.#bans.delete(ban) };
  }

  /**
   * Removes all snapshots of the volume. Call this while {@linkcode ban} prevents new snapshots. Returns
   * whether all were removed completely. Never throws.
   */
  async remove(): Promise<boolean> {
    await Promise.all(this.#bySlot.values().map(({ removed }) => removed));
    await this.#removeLeftovers();
    return !SLOTS.some((slot) => this.#hasDirectory(slot));
  }

  #occupy(slot: Slot): QemuSnapshot {
    const snapshot = new QemuSnapshot(this.#context, { ...this.#parts, slot });
    this.#bySlot.set(slot, snapshot);
    this.#inUse.abort();
    void snapshot.removed.then(() => {
      this.#bySlot.delete(slot);
      this.#needsSweep = true;
      if (this.#bySlot.size === 0) this.#inUse = new AbortController();
    });
    return snapshot;
  }

  #hasDirectory({ name }: Slot): boolean {
    return existsSync(`${this.#context.dir}/${name}`);
  }
}
