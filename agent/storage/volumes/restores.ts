import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { StoredVolume, VolumeStore } from "../../../runtime/volumes/mod.ts";
import { type Epoch, failOver, firstValue, nextCopy, rewind, takeOver } from "./core/epochs.ts";
import { PLAIN } from "./core/mirroring.ts";
import type { Mirroring, Register, Update } from "./core/register.ts";
import type { VolumeCopies } from "./volume_copies.ts";
import { randomId } from "./vote_store.ts";

/** The data of a volume that is about to be created. */
export interface VolumeContent extends Pick<StoredVolume, "workload" | "target"> {
  /** Space that the data needs, if it is known. */
  sizeBytes?: number;
  /** Writes the data to the subdirectory `data` of a directory, and syncs it. */
  fill: (dir: string) => Promise<void>;
}

/** A backup from which to restore a volume. */
export interface Restore {
  /** Latest known value of the volume's register. The restore fails if another epoch has begun since. */
  register: Register;
  content: VolumeContent;
  /** Time of the backup, milliseconds since the epoch. */
  atMs: number;
  /** Time of the volume's newest backup, if it is known. Another node's clock may have put it in the future. */
  newestMs?: number;
}

/** A volume of a cluster that no longer exists, with the epoch that it had there. */
export interface RecoveredVolume extends Epoch {
  id: string;
  name: string;
  /** Time of the data, milliseconds since the epoch. */
  atMs: number;
  /** Absent if the data is lost. Nothing can use the name then, until an operator gives the volume up. */
  content?: VolumeContent;
  /** If set, the recovery goes on without a volume that does not fit, and calls this with the reason. */
  onNoRoom?: (reason: string) => void;
  /** Its mirror settings, which apply even if this cluster has too few nodes for them. */
  mirroring?: Pick<
    Mirroring,
    "wanted" | "snapshots" | "requested" | "minCopies" | "requestedMin" | "sizeBytes" | "limitBytes"
  >;
}

export interface RestoresOptions {
  store: VolumeStore;
  copies: VolumeCopies;
  /** Throws `exhausted` if the disk has no space for `bytes`. `action` follows "Cannot" in the message. */
  requireFree: (bytes: number, action: string) => Promise<void>;
  /** Throws `precondition` if a member has a volume with this name. */
  requireUnused: (name: string) => Promise<void>;
  nowMs: () => number;
}

/** Restores volumes from backups on this node, and makes it their holder. Waits until the leases of former holders have expired. */
export class Restores {
  readonly #options: RestoresOptions;
  /** Number of workload starts with each restored copy, by volume name. */
  readonly #starts = new Map<string, { count: number; isReturning?: boolean }>();

  constructor(options: RestoresOptions) {
    this.#options = options;
  }

  /**
   * Takes volumes from their failed holder, all or none. All are copied first; then `requireLost` can still refuse, and nothing has changed. Throws
   * `unavailable` without a majority of the voters, and `precondition` if another node was faster.
   */
  async failOver(restores: readonly Restore[], requireLost: () => void): Promise<void> {
    const { registers } = this.#options.copies.cluster;
    await this.#restore(restores, {
      check: requireLost,
      step: failOver,
      change: (changes) => registers.changeAll(changes),
    });
  }

  /** Brings a removed volume back under its name. Throws `precondition` if the name is taken. */
  async revive(restore: Restore): Promise<void> {
    const { copies: { cluster: { registers } }, requireUnused } = this.#options;
    const check = () => requireUnused(restore.register.name);
    await check();
    // Nobody replaces the voters of a removed volume, so they may be gone.
    await this.#restore([restore], {
      check,
      step: takeOver,
      change: ([{ known, update }]) => registers.force(known, update),
    });
  }

  /**
   * Recreates the volumes of a lost cluster with their ids, in a new generation, which outranks the copies on any machine that
   * returns. Names must be distinct. `whenCopied` is called when all data is on disk, before any volume exists. If it throws, nothing
   * has changed.
   */
  async recover(
    [first, ...others]: readonly RecoveredVolume[],
    whenCopied: () => Promise<void>,
  ): Promise<void> {
    const { store, copies, requireFree, nowMs } = this.#options;
    if (first === undefined) return await whenCopied();
    const { id, name, atMs: restoredAtMs, content } = first;
    const { registers, registers: { voter } } = copies.cluster;
    const next = { generation: first.generation + 1, epoch: first.epoch + 1 };
    const copy = { id: randomId(), volumeId: id, ...next };
    const createdAtMs = nowMs();
    await copies.lock.run(name, async () => {
      if (content === undefined) await this.recover(others, whenCopied);
      else {
        const { sizeBytes = 0, fill, ...description } = content;
        try {
          await requireFree(sizeBytes, `recover volume "${name}"`);
        } catch (error) {
          if (first.onNoRoom === undefined) throw error;
          first.onNoRoom(reasonOf(error));
          return await this.recover(others, whenCopied);
        }
        // Nested, so that each directory stays a draft until all are complete.
        await store.create({ ...description, name, copy, createdAtMs }, async (dir) => {
          await fill(dir);
          await this.recover(others, whenCopied);
        });
      }
      const value = firstValue({ id, name, createdAtMs, ...copies.holding(copy) }, [voter]);
      if (first.mirroring !== undefined) value.mirroring = { ...PLAIN, ...first.mirroring };
      await registers.create({ ...value, ...next, founder: randomId(), restoredAtMs, hasOldCopies: true });
      if (content !== undefined) copies.cluster.note(restoreNotice({ name, restoredAtMs }));
    });
  }

  /**
   * Records that a process is about to start with a volume, so that its failover is not undone. Returns a function to call if the
   * start fails. Throws `unavailable` if the failover is being undone.
   */
  noteStart(name: string): () => void {
    const starts = this.#starts.get(name) ?? { count: 0 };
    if (starts.isReturning) {
      throw new RuntimeError("unavailable", `Cannot use volume "${name}": its failover is being undone`);
    }
    starts.count++;
    return () => void starts.count--;
  }

  /**
   * Undoes a failover whose workload has not started: all its volumes go back to their holders in `befores`, whose data is newer if they
   * return. The restored copies are deleted, or set aside if `isUsed` reports that a workload waits for them. Does nothing if any
   * process has started with one of the copies, because that may have confirmed writes.
   */
  async giveBack(befores: readonly Register[], isUsed: () => boolean): Promise<void> {
    const { store, copies } = this.#options;
    const { registers } = copies.cluster;
    const names = befores.map(({ name }) => name);
    const starts = names.map((name) => this.#starts.get(name));
    if (starts.some((each) => each?.count !== 0)) return;
    for (const each of starts) each!.isReturning = true;
    await copies.lockAll(names, async () => {
      // Block mounts first: a proposal that times out can still commit later, and would discard what was written meanwhile.
      for (const name of names) await store.mark(name, "released", true);
      await registers.changeAll(
        befores.map(({ id, generation, epoch, keptSpans, ...before }) => {
          const { holder, holderName, copyId, restoredAtMs, replacedAfterMs, replacedUntilMs } = before;
          const to = {
            holder,
            holderName,
            copyId,
            restoredAtMs,
            replacedAfterMs,
            replacedUntilMs,
            keptSpans,
          };
          return {
            known: registers.records.get(id)!,
            update: takeOver({ generation, epoch: epoch + 1 }, to),
          };
        }),
      );
      for (const { id, name, copyId } of befores) {
        if (registers.records.get(id)?.copyId === copyId && !isUsed()) await copies.discard(name);
      }
    }).finally(() =>
      names.forEach((name, i) => this.#starts.get(name) === starts[i] && this.#starts.delete(name))
    );
  }

  /** Clears the notice that a volume was restored, for `volume acknowledge`. */
  async acknowledge(register: Register): Promise<void> {
    // Not a later restore, which the operator has not seen.
    await this.#options.copies.cluster.registers.change(
      register,
      (current) =>
        current.restoredAtMs === 0 || current.restoredAtMs !== register.restoredAtMs
          ? undefined
          : { ...current, restoredAtMs: 0 },
    );
  }

  async #restore(
    restores: readonly Restore[],
    { check, step, change }: {
      step: typeof takeOver;
      check: () => Promise<void> | void;
      change: (changes: { known: Register; update: Update }[]) => Promise<unknown>;
    },
  ): Promise<void> {
    const { store, copies, requireFree, nowMs } = this.#options;
    const names = restores.map(({ register }) => register.name);
    for (const name of names) await copies.settle(name);
    const work = async () => {
      const volumes: StoredVolume[] = [];
      for (const { register, content: { sizeBytes = 0, fill, ...description } } of restores) {
        const { name } = register;
        await requireFree(sizeBytes, `create volume "${name}"`);
        const volume = { ...description, name, copy: nextCopy(register, randomId()), createdAtMs: nowMs() };
        await store.create({ ...volume, isProvisional: true }, fill);
        this.#starts.set(name, { count: 0 });
        volumes.push(volume);
      }
      await check();
      await change(restores.map(({ register, atMs, newestMs = 0 }, i) => ({
        known: register,
        update: (current) =>
          step(register, {
            ...copies.holding(volumes[i].copy!),
            ...rewind(current, { atMs, untilMs: Math.max(newestMs, nowMs()) }),
          })(current),
      })));
      for (const [i, { atMs }] of restores.entries()) {
        const volume = volumes[i];
        if (copies.stateOf(volume) !== "current") {
          throw new RuntimeError(
            "precondition",
            `Cannot restore volume "${volume.name}": it has changed meanwhile`,
          );
        }
        await store.put(volume);
        copies.cluster.note(restoreNotice({ name: volume.name, restoredAtMs: atMs }));
      }
    };
    try {
      await copies.lockAll(names, work);
    } finally {
      // Deletes the copies that have not become current, as soon as that is certain.
      for (const name of names) copies.settleSoon(name);
    }
    await Promise.all(names.map((name) => copies.require(name)));
  }
}

/** Returns the message for a volume that was restored from a backup. */
export function restoreNotice({ name, restoredAtMs }: Pick<Register, "name" | "restoredAtMs">): string {
  return `volume "${name}" is restored as of ${
    new Date(restoredAtMs).toISOString()
  }; later changes are missing`;
}
