import { allDone } from "../../../runtime/lib/async.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { directories, syncDirectory } from "../../../runtime/lib/files.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { nextCopy, takeBack } from "./core/epochs.ts";
import { copiesOf, hasImage, wantsImage } from "./core/mirroring.ts";
import type { Register } from "./core/register.ts";
import { acceptOffer, type DiskImage, type Offer } from "./core/restore_steps.ts";
import type { MinimumConsent } from "./mirrored_volumes.ts";
import { createCopy, type Restore, restoreNotice } from "./restores.ts";
import { IF_MOVING, type VolumeCopies } from "./volume_copies.ts";
import { randomId } from "./vote_store.ts";

/**
 * Name prefix of the directory with a restore's new copies, next to the volumes. No valid volume name begins
 * with it.
 */
const PREFIX = ".restore-";
const JUST_REPLACED = "the restore that has replaced it still waits for its workloads";

/** An in-place restore of volumes whose primary is this node. */
export interface Replacement {
  id: string;
  /** Time of the backups being restored, in milliseconds since the epoch. */
  atMs: number;
  volumes: readonly ReplacedVolume[];
}

/** A volume with the ids of its old and its restored copy. */
interface ReplacedVolume {
  id: string;
  name: string;
  oldCopyId: string;
  copyId: string;
  /**
   * No backup of the data that this restore replaces is dated later than this time; see {@linkcode
   * Offer.untilMs}. That remains true because no backup is made during a restore.
   */
  untilMs: number;
  /** The restored disk image. Absent for a plain directory. */
  image?: DiskImage;
}

export interface ReplacementsOptions {
  store: VolumeStore;
  copies: VolumeCopies;
  /** Throws `exhausted` if the disk has no space for `bytes`. `action` follows "Cannot" in the message. */
  requireFree: (bytes: number, action: string) => Promise<void>;
  nowMs: () => number;
  log: Log;
}

/** Replaces the data of this node's volumes with that of backups, in steps that can be repeated after a crash. */
export class Replacements {
  readonly #options: ReplacementsOptions;

  constructor(options: ReplacementsOptions) {
    this.#options = options;
  }

  /**
   * Returns the unfinished restores that may have been committed while a previous agent was running, so their
   * outcome must be looked up. Deletes the restored data of the unfinished restores that never got that far.
   */
  async load(): Promise<Replacement[]> {
    const found = [];
    for (const name of await directories(this.#options.store.dir)) {
      if (!name.startsWith(PREFIX)) continue;
      const id = name.slice(PREFIX.length);
      const isEmpty = (await this.#staged(id).list()).length === 0;
      const prepared = isEmpty ? undefined : await this.#file(id).read();
      if (prepared === undefined) await this.drop(id);
      else found.push(prepared);
    }
    return found;
  }

  /**
   * Checks that these volumes can be restored. Throws `exhausted` or `precondition` if this node or a mirror
   * lacks the disk space. Throws `unavailable` if a volume's replicated state cannot be updated.
   */
  async check(restores: readonly Restore[], consent: MinimumConsent): Promise<void> {
    const { copies, requireFree } = this.#options;
    const images = copies.mirrors?.images;
    const volumes = await allDone(restores.map(async ({ register, content }) => ({
      register: await this.#confirm({ ...register, oldCopyId: register.copyId }),
      dataBytes: content.sizeBytes ?? 0,
    })));
    const names = volumes.map(({ register }) => `"${register.name}"`).join(" and ");
    const scratchBytes = Math.max(0, ...restores.map(({ content }) => content.scratchBytes ?? 0));
    await requireFree(
      volumes.reduce((sum, { dataBytes }) => sum + dataBytes, scratchBytes),
      `restore ${volumes.length === 1 ? "volume" : "volumes"} ${names}`,
    );
    for (const { register } of volumes.filter(({ register }) => hasImage(register))) {
      if (!wantsImage(register.mirroring)) {
        throw refusal(register.name, "it is being converted; try again afterwards");
      }
      const reason = await images?.refusal();
      if (reason !== undefined) throw refusal(register.name, `its node cannot store a copy: ${reason}`);
    }
    await images?.checkRoom(volumes.filter(({ register }) => wantsImage(register.mirroring)), consent);
  }

  /**
   * Writes the data of a restore to a staging directory, while the volumes remain in use. Creates mirrors of
   * the restored data if it is a disk image. Dispose of `kept` when the restore has finished. Throws the
   * errors of {@linkcode check}.
   */
  async stage(
    restores: readonly Restore[],
    { id, kept, signal, acceptsLowerMinimum }: MinimumConsent & {
      id: string;
      kept: DisposableStack;
      signal: AbortSignal;
    },
  ): Promise<ReplacedVolume[]> {
    const { copies, requireFree, nowMs } = this.#options;
    const store = this.#staged(id);
    const volumes = [];
    for (
      const { register, newestMs = 0, content, content: { sizeBytes = 0, workload, target } } of restores
    ) {
      const { name, copyId: oldCopyId, mirroring } = register;
      const copy = nextCopy(register, randomId());
      await requireFree(sizeBytes + (content.scratchBytes ?? 0), `restore volume "${name}"`);
      const volume = { workload, target, name, copy, createdAtMs: nowMs() };
      const image = await createCopy(volume, { store, copies, content, mirroring });
      if (image) {
        image.mirrors = await copies.mirrors!.images.stageMirrors(store.path(name), {
          name,
          kept,
          signal,
          acceptsLowerMinimum,
        });
      }
      const untilMs = Math.max(newestMs, nowMs());
      volumes.push({ id: register.id, name, oldCopyId, copyId: copy.id, untilMs, image });
    }
    return volumes;
  }

  /**
   * Does the last preparations for a restore before the workloads are stopped. Checks that a majority can
   * still change the volumes' replicated state, flushes the volumes, and drops the failed mirrors of the
   * restored data. Throws the errors of {@linkcode check}.
   */
  async recheck({ volumes }: Replacement, signal: AbortSignal): Promise<void> {
    const images = this.#options.copies.mirrors?.images;
    await allDone(volumes.map(async (volume) => {
      const { name, image } = volume;
      await this.#confirm(volume);
      await images?.flush(name, signal);
      if (image) image.mirrors = await images!.confirmMirrors(name, image);
    }));
  }

  /**
   * Reserves the volumes until {@linkcode release}, so that no workload starts with them, and no move or
   * backup takes them.
   */
  reserve({ volumes, atMs }: Replacement): void {
    const { reserved } = this.#options.copies;
    const busy = volumes.find(({ name }) => reserved.has(name));
    if (busy !== undefined) throw refusal(busy.name, reserved.get(busy.name)!);
    for (const { name } of volumes) {
      reserved.set(name, `it is being restored as of ${new Date(atMs).toISOString()}`);
    }
  }

  release({ volumes }: Replacement): void {
    const { copies } = this.#options;
    for (const { name } of volumes) {
      copies.reserved.delete(name);
      copies.settleSoon(name);
    }
  }

  /**
   * Prepares the commit of an in-place restore, and unmounts the volumes, whose workloads must have stopped.
   * Returns an "offer" for each volume: the information with which another node can switch the volume to the
   * restored data.
   *
   * Once another node may have received the offers, only {@linkcode finish} makes the volumes usable again,
   * even after an agent restart. Throws the errors of {@linkcode check}.
   */
  async offer(replacement: Replacement): Promise<Offer[]> {
    const { store, copies, nowMs } = this.#options;
    const { id, atMs, volumes } = replacement;
    using _sealed = await copies.managedDirectories?.sealPlain(volumes.map(({ name }) => name));
    const offers = await allDone(volumes.map(async (volume) => {
      const { name, copyId, image } = volume;
      const untilMs = Math.max(volume.untilMs, nowMs());
      await copies.mirrors?.images.unmount(name);
      return { register: await this.#confirm(volume), copyId, atMs, untilMs, image };
    }));
    await syncDirectory(store.dir);
    await this.#file(id).write(replacement);
    return offers;
  }

  /**
   * Commits a restore atomically: switches either all volumes or none to the restored data that their primary
   * nodes have prepared. Throws `unavailable` if no majority of the voting nodes responds; the commit may
   * then still take effect.
   */
  async commit(offers: readonly Offer[]): Promise<void> {
    await this.#options.copies.cluster.registers.changeAll(
      offers.map((offer) => ({ known: offer.register, update: acceptOffer(offer) })),
    );
  }

  /**
   * Finishes a restore. If the restore was committed, puts the restored copies in place, keeps the old data
   * as new volumes, and adds their names to `keptAs` by volume name. Otherwise makes sure that the restore
   * can no longer commit. Throws `unavailable` if no majority of a volume's voters responds, and must then be
   * retried.
   */
  async finish(replacement: Replacement, keptAs: Record<string, string>): Promise<void> {
    const { store, copies, copies: { cluster, cluster: { registers } } } = this.#options;
    const staged = this.#staged(replacement.id);
    const images = copies.mirrors?.images;
    await allDone(replacement.volumes.map((volume) =>
      copies.lock.run(volume.name, async () => {
        const { id, name, oldCopyId } = volume;
        const restored = await staged.get(name);
        const known = registers.records.get(id);
        if (restored === undefined || known === undefined) return;
        if (
          !isAccepted(volume, await registers.change(known, takeBack(copies.holding({ id: oldCopyId }))))
        ) return;
        const old = await store.get(name);
        keptAs[name] ??= "";
        if (old?.isMirrored && !await images!.retire(old)) await copies.discard(name);
        else if (old !== undefined) keptAs[name] = await copies.setAside(old, "was replaced");
        // The replaced disk image is now kept as a separate volume. Keep that volume from being mounted for
        // now, because mounting it would slow down the start of the restored workloads.
        if (old?.isMirrored && keptAs[name] !== "") copies.reserved.set(keptAs[name], JUST_REPLACED);
        await images?.adopt(staged.path(name), restored.copy!);
        await Deno.rename(staged.path(name), store.path(name));
        await syncDirectory(store.dir);
        await syncDirectory(staged.dir);
        cluster.note(restoreNotice({ name, restoredAtMs: replacement.atMs }), name);
      })
    ));
  }

  /**
   * Mounts the disk images with these names, which hold the data that a restore has replaced (see {@linkcode
   * finish}). Never throws, because a failed mount is retried later.
   */
  async openKept(names: readonly string[]): Promise<void> {
    const { copies, copies: { reserved }, log } = this.#options;
    await allDone(
      names.filter((name) => reserved.get(name) === JUST_REPLACED).map(async (name) => {
        reserved.delete(name);
        await copies.mirrors?.open(name).catch(
          onFailure(log).warn("cannot mount the disk image that a restore has set aside, will retry", {
            name,
          }),
        );
      }),
    );
  }

  /** Forgets a restore. Its unused data is deleted in the background. */
  async drop(id: string): Promise<void> {
    const { store, log } = this.#options;
    const deleteData = await store.hideDirectory(this.#staged(id).dir);
    deleteData().catch(onFailure(log).error("cannot delete the temporary data of a restore"));
  }

  #staged(id: string): VolumeStore {
    if (/^[0-9a-f]{16}$/.test(id)) return new VolumeStore(`${this.#options.store.dir}/${PREFIX}${id}`);
    throw cannot(`use restore "${id.slice(0, 64)}"`, "invalid", "the id is malformed");
  }

  #file(id: string): JsonFile<Replacement> {
    return new JsonFile(`${this.#staged(id).dir}/.prepared.json`, { onDamage: "throw" });
  }

  /**
   * Verifies that a majority is available to change the volume's replicated state, and returns that state.
   * Throws `precondition` if the volume is moving, or has moved, to another node.
   */
  async #confirm(
    { id, name, oldCopyId }: Pick<ReplacedVolume, "id" | "name" | "oldCopyId">,
  ): Promise<Register> {
    const { store, copies, copies: { cluster: { registers } } } = this.#options;
    const known = registers.records.get(id);
    const value = known && await registers.change(known, (current) => current);
    if (value?.copyId !== oldCopyId || value.holder !== copies.holding({ id: oldCopyId }).holder) {
      throw refusal(name, `it no longer belongs to this node${IF_MOVING}`);
    }
    if ((await store.get(name))?.isReleased) {
      throw refusal(name, "it is being moved; try again when it has arrived");
    }
    return value;
  }
}

/**
 * Returns whether a volume's restore was committed, judging by `value`, the volume's replicated state. It was
 * committed in either case:
 * - The primary uses the restored copy.
 * - The state records the restore and no longer lists the old copy. A mirror of the restored copy has then
 *   taken over.
 */
function isAccepted({ copyId, oldCopyId, untilMs, image }: ReplacedVolume, value: Register): boolean {
  const hasOld = value.copyId === oldCopyId || copiesOf(value).some(({ id }) => id === oldCopyId);
  return value.copyId === copyId || (image !== undefined && !hasOld && value.replacedUntilMs >= untilMs);
}

function refusal(name: string, reason: string): RuntimeError {
  return cannot(`restore volume "${name}"`, "precondition", reason);
}
