import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import type { StoredVolume, VolumeStore } from "../../../runtime/volumes/mod.ts";
import { type Epoch, firstValue, nextCopy, rewind, takeOver } from "./core/epochs.ts";
import { PLAIN, wantsImage } from "./core/mirroring.ts";
import type { Mirroring, Register, Update, VolumeSettings } from "./core/register.ts";
import type { VolumeCopies } from "./volume_copies.ts";
import { randomId } from "./vote_store.ts";
import { type DiskImage, withImage } from "./core/restore_steps.ts";
import type { VolumeContent } from "./volume_content.ts";

/** A backup from which to restore a volume. */
export interface Restore {
  /**
   * The volume's replicated state as last known. The restore fails if the volume's epoch has changed since,
   * for example by a failover.
   */
  register: Register;
  content: VolumeContent;
  /** Time of the backup, in milliseconds since the epoch. */
  atMs: number;
  /** The mirror settings that the backup records. Only offsite backups record them. */
  mirroring?: VolumeSettings;
  /**
   * Time of the volume's newest backup, if known. It can be in the future if another node's clock was ahead.
   */
  newestMs?: number;
}

/**
 * A volume that is recovered from a cluster that no longer exists, with the epoch that it had in that
 * cluster.
 */
export interface RecoveredVolume extends Epoch {
  id: string;
  name: string;
  /** Time of the backed-up data, in milliseconds since the epoch. */
  atMs: number;
  /**
   * The volume's data. Absent if the data is lost, in which case nothing can use the name until an operator
   * discards the volume.
   */
  content?: VolumeContent;
  /**
   * If set, a volume that does not fit on the disk is skipped instead of failing the recovery, and this is
   * called with the reason.
   */
  onNoSpace?: (reason: string) => void;
  /** The volume's mirror settings, which apply even if this cluster has too few nodes for them. */
  mirroring?: VolumeSettings;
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

/**
 * Restores volumes from backups on this node, and makes this node their primary. Waits until the leases of
 * former primaries have expired.
 */
export class Restores {
  readonly #options: RestoresOptions;

  constructor(options: RestoresOptions) {
    this.#options = options;
  }

  /**
   * Restores volumes whose copies `node lost` has invalidated, either all or none. Throws `unavailable`
   * without a majority of the voters. Throws `precondition` if one of them has a current copy, for example
   * because another node was faster.
   */
  async replaceAbandoned(restores: readonly Restore[]): Promise<void> {
    const { registers } = this.#options.copies.cluster;
    await this.#restore(restores, (changes) => registers.changeAll(changes));
  }

  /** Restores a removed volume under its old name. Throws `precondition` if the name is taken. */
  async revive(restore: Restore): Promise<void> {
    const { copies: { cluster: { registers } }, requireUnused } = this.#options;
    await requireUnused(restore.register.name);
    await this.#restore([restore], async ([{ known, update }]) => {
      await requireUnused(known.name);
      // Update the removed volume's replicated state even without a majority of the nodes that vote on it.
      // Those nodes are not replaced after a volume's removal, so all of them may be gone by now.
      await registers.force(known, update);
    });
  }

  /**
   * Recreates the volumes of a lost cluster with their old ids. The names must be distinct. The volumes get a
   * higher generation number, so that the copies on any old machine that comes back count as outdated.
   *
   * `whenCopied` is called when all data is on disk, but before any volume exists. If it throws, nothing has
   * changed.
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
      const mirroring = first.mirroring && { ...PLAIN, ...first.mirroring };
      let image: DiskImage | undefined;
      if (content === undefined) await this.recover(others, whenCopied);
      else {
        const { sizeBytes = 0, workload, target } = content;
        try {
          await requireFree(sizeBytes, `recover volume "${name}"`);
        } catch (error) {
          if (first.onNoSpace === undefined) throw error;
          first.onNoSpace(reasonOf(error));
          return await this.recover(others, whenCopied);
        }
        // Recover the other volumes after this volume's data is restored, but before its temporary directory
        // gets its final name. That way, none of the volumes appears until the data of all of them is
        // complete.
        const whenRestored = () => this.recover(others, whenCopied);
        const volume = { workload, target, name, copy, createdAtMs };
        image = await createCopy(volume, { store, copies, content, mirroring, whenRestored });
      }
      const value = {
        ...firstValue({ id, name, createdAtMs, ...copies.holding(copy) }, [voter]),
        ...next,
        ...mirroring && { mirroring },
        founder: randomId(),
        restoredAtMs,
        hasOldCopies: true,
      };
      await registers.create(image === undefined ? value : withImage(value, image));
      await copies.mirrors?.images.adopt(store.path(name), copy);
      if (content !== undefined) copies.cluster.note(restoreNotice({ name, restoredAtMs }), name);
    });
  }

  /**
   * Mounts restored volumes and their managed directories, even if no workload needs them. Returns a message
   * for each that cannot be read.
   */
  async awaitReadable(names: readonly string[], signal: AbortSignal): Promise<string[]> {
    const { copies } = this.#options;
    const problems = await Promise.all(names.map(async (name) => {
      try {
        const { volume } = await copies.require(name, { signal });
        if (volume.isMirrored) await copies.mirrors?.open(name);
        return await copies.managedDirectories?.awaitLive(name, signal) ?? [];
      } catch (error) {
        signal.throwIfAborted();
        return [`volume "${name}" cannot be read: ${reasonOf(error)}`];
      }
    }));
    return problems.flat();
  }

  /** Clears the notice that a volume was restored, for `volume acknowledge`. */
  async acknowledge(register: Register): Promise<void> {
    // Clear the notice that the volume was restored only if it is still about the restore that the operator
    // has seen, and not about a later one.
    await this.#options.copies.cluster.registers.change(
      register,
      (current) =>
        current.restoredAtMs === 0 || current.restoredAtMs !== register.restoredAtMs
          ? undefined
          : { ...current, restoredAtMs: 0 },
    );
  }

  /**
   * Restores the data of volumes that have no current copy. Then calls `commit` with the changes to the
   * volumes' replicated state that make the restored data current.
   */
  async #restore(
    restores: readonly Restore[],
    commit: (changes: { known: Register; update: Update }[]) => Promise<unknown>,
  ): Promise<void> {
    const { store, copies, requireFree, nowMs } = this.#options;
    const names = restores.map(({ register }) => register.name);
    for (const name of names) await copies.settle(name);
    const work = async () => {
      const volumes: StoredVolume[] = [];
      const images: (DiskImage | undefined)[] = [];
      for (const { register, content, content: { sizeBytes = 0, workload, target } } of restores) {
        const { name, mirroring } = register;
        await requireFree(sizeBytes, `create volume "${name}"`);
        const volume = { workload, target, name, copy: nextCopy(register, randomId()), createdAtMs: nowMs() };
        images.push(
          await createCopy({ ...volume, isProvisional: true }, { store, copies, content, mirroring }),
        );
        volumes.push(volume);
      }
      await commit(restores.map(({ register, atMs, newestMs = 0 }, i) => ({
        known: register,
        update(current) {
          if (current.copyId !== "") return undefined;
          const next = takeOver(register, {
            ...copies.holding(volumes[i].copy!),
            ...rewind(current, { atMs, untilMs: Math.max(newestMs, nowMs()) }),
          })(current);
          return next && images[i] ? withImage(next, images[i]) : next;
        },
      })));
      for (const [i, { atMs }] of restores.entries()) {
        const volume = volumes[i];
        if (copies.stateOf(volume) !== "current") {
          throw cannot(`restore volume "${volume.name}"`, "precondition", "it has changed meanwhile");
        }
        await store.put(volume);
        await copies.mirrors?.images.adopt(store.path(volume.name), volume.copy!);
        copies.cluster.note(restoreNotice({ name: volume.name, restoredAtMs: atMs }), volume.name);
      }
    };
    try {
      await copies.lockAll(names, work);
    } finally {
      // A failed restore can leave restored data on disk that its volume does not use. Schedule a check that
      // deletes such data once the restore is known not to have been committed.
      for (const name of names) copies.settleSoon(name);
    }
    await Promise.all(names.map((name) => copies.require(name)));
  }
}

/**
 * Atomically creates this node's copy of a volume with the given content. If `mirroring` requires a disk
 * image and this node can store one, writes the content directly into an image, and returns that image. If
 * `whenRestored` throws, nothing is left behind.
 */
export async function createCopy(
  volume: StoredVolume,
  { store, copies, content, mirroring = PLAIN, whenRestored }: Pick<RestoresOptions, "store" | "copies"> & {
    content: VolumeContent;
    mirroring?: Mirroring;
    whenRestored?: () => Promise<void>;
  },
): Promise<DiskImage | undefined> {
  const images = copies.mirrors?.images;
  const isImage = images !== undefined && wantsImage(mirroring) && await images.refusal() === undefined;
  let image: DiskImage | undefined;
  await store.create(volume, async (dir) => {
    if (isImage) {
      image = await images.write(dir, { name: volume.name, content, mirroring });
    } else await content.fill(dir);
    await whenRestored?.();
  }, { isSynced: isImage });
  return image;
}

/** Returns the message for a volume that was restored from a backup. */
export function restoreNotice({ name, restoredAtMs }: Pick<Register, "name" | "restoredAtMs">): string {
  return `volume "${name}" is restored as of ${
    new Date(restoredAtMs).toISOString()
  }; later changes are missing`;
}
