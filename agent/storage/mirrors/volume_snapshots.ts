import { AbortScope, allDone, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Primary, Snapshot } from "../../../runtime/mirror/contract.ts";
import { unflushedWarning, type VolumeSnapshots } from "../volumes/mirrored_volumes.ts";
import { refusal } from "./context.ts";

/**
 * Prepares snapshots of several volumes. Implements `MirroredVolumes.prepareSnapshots`. `primaryOf` returns a
 * volume's mount if this node has one.
 */
export async function prepareSnapshots(
  names: readonly string[],
  { primaryOf, signals, note }: {
    primaryOf: (name: string) => Pick<Primary, "prepareSnapshot"> | undefined;
    /** Aborting any of these signals destroys the snapshots. */
    signals: readonly AbortSignal[];
    /** Emits a message to `hypercore events`. */
    note: (text: string, volume: string) => void;
  },
): Promise<VolumeSnapshots> {
  const group = new SnapshotGroup(signals, note);
  try {
    await allDone([...new Set(names)].map((name) => group.add(name, primaryOf(name))));
    return group;
  } catch (error) {
    await group[Symbol.asyncDispose]();
    throw error;
  }
}

/** A set of snapshots that is valid only as a whole. Once one fails, all calls throw that first failure. */
class SnapshotGroup implements VolumeSnapshots {
  readonly unflushed: string[] = [];
  readonly #snapshots = new Map<string, Snapshot>();
  readonly #failed = new AbortController();
  readonly #scope: AbortScope;
  readonly #note: (text: string, volume: string) => void;

  constructor(signals: readonly AbortSignal[], note: (text: string, volume: string) => void) {
    this.#note = note;
    this.#scope = new AbortScope([...signals, this.#failed.signal]);
  }

  get broken(): AbortSignal {
    return this.#scope.signal;
  }

  async add(name: string, primary: Pick<Primary, "prepareSnapshot"> | undefined): Promise<void> {
    if (primary === undefined) throw this.#fail(name, "it is not mounted on this node");
    const snapshot = await primary.prepareSnapshot(this.broken).catch((error) => {
      throw this.#fail(name, error);
    });
    this.#snapshots.set(name, snapshot);
    snapshot.broken.addEventListener("abort", () => this.#fail(name, snapshot.broken.reason));
  }

  async take(signal: AbortSignal): Promise<void> {
    await allDone([...this.#snapshots.keys()].map(async (name) => {
      const { isFlushed } = await this.#use(name, (snapshot) => snapshot.take(signal));
      if (!isFlushed) this.unflushed.push(name);
    }));
  }

  open(name: string): Promise<string> {
    if (this.unflushed.includes(name)) this.#note(unflushedWarning(name), name);
    return this.#use(name, (snapshot) => snapshot.open());
  }

  async verify(): Promise<void> {
    await allDone(
      [...this.#snapshots.keys()].map((name) => this.#use(name, (snapshot) => snapshot.verify())),
    );
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#scope[Symbol.dispose]();
    await Promise.all(this.#snapshots.values().map((snapshot) => snapshot[Symbol.asyncDispose]()));
  }

  #use<T>(name: string, work: (snapshot: Snapshot) => Promise<T>): Promise<T> {
    return untilAborted(work(this.#snapshots.get(name)!), this.broken).catch((error) => {
      throw this.#fail(name, error);
    });
  }

  /** Marks the whole group of snapshots as failed, and returns the first error that did so. */
  #fail(name: string, cause: unknown): unknown {
    const code = cause instanceof RuntimeError ? cause.code : "unavailable";
    this.#failed.abort(refusal(name, { action: "read a snapshot of", reason: reasonOf(cause), code }));
    return this.broken.reason ?? this.#failed.signal.reason;
  }
}
