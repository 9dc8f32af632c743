import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { exists, writeAtomically } from "../../../runtime/lib/files.ts";
import { guarded } from "../../../runtime/lib/guard.ts";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { Primary } from "../../../runtime/mirror/contract.ts";
import { isSameStamp } from "../../../runtime/mirror/stamp.ts";
import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import type { StoredVolume, VolumeCopy } from "../../../runtime/volumes/mod.ts";
import {
  copiesOf,
  growsByItself,
  loweringRefusal,
  minCopiesOf,
  stagedOf,
} from "../volumes/core/mirroring.ts";
import type { MirrorCopy, Mirroring, Register } from "../volumes/core/register.ts";
import type { DiskImage } from "../volumes/core/restore_steps.ts";
import { hasDefaultMinimum } from "../volumes/core/spare.ts";
import type { ImageRestores, MinimumConsent } from "../volumes/mirrored_volumes.ts";
import type { VolumeContent } from "../volumes/volume_content.ts";
import { IF_MOVING } from "../volumes/volume_copies.ts";
import { randomId } from "../volumes/vote_store.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { imageIn } from "./copy_files.ts";
import { firstSize } from "./core/growth.ts";
import { leastSize } from "./core/mirror_settings.ts";
import { setStaged } from "./core/steps.ts";
import type { HeldVolumes } from "./held_volumes.ts";
import { Journaling } from "./journaling/mod.ts";
import { askAge } from "./mirror_ages.ts";
import { RESYNC_BYTES_PER_SECOND } from "./repairs.ts";
import { VolumeDirectory } from "./volume_directory.ts";

/**
 * `WATCH_MS` is how often a disk image is checked while a restore writes to it. `ANSWER_MS` is how long each
 * check waits for the image's daemons. Both are in milliseconds.
 */
const [WATCH_MS, ANSWER_MS] = [500, 30_000];

/** Restores backups into new disk images. {@linkcode ImageRestores} describes the methods. */
export class RestoredImages implements ImageRestores {
  readonly #context: MirrorContext;
  readonly #held: HeldVolumes;
  /**
   * Ids of the mirrors that were created for the data of a running restore. They must not be removed as
   * abandoned.
   */
  readonly #needed = new Set<string>();

  constructor(context: MirrorContext, held: HeldVolumes) {
    this.#context = context;
    this.#held = held;
  }

  refusal(): Promise<string | undefined> {
    return this.#context.files.refusal(0);
  }

  async write(
    dir: string,
    { name, content, mirroring }: { name: string; content: VolumeContent; mirroring: Mirroring },
  ): Promise<DiskImage> {
    const { files } = this.#context;
    const dataBytes = content.sizeBytes ?? 0;
    // Choose the size of the restored disk image. If this node is the volume's primary, the volume keeps its
    // size, and thus its number of inodes. Otherwise a volume without a configured size is sized to fit this
    // node's disk.
    const sizeBytes = growsByItself({ mirroring }) && this.#held.find(name) === undefined
      ? firstSize(dataBytes, [await files.freeBytes(), mirroring.sizeBytes || Infinity])
      : Math.max(mirroring.sizeBytes, leastSize(dataBytes));
    await using draft = files.openDraft(dir);
    const { copy, copy: { primary } } = draft;
    await copy.create({ sizeBytes, journalsByInode: isOfManagedDirectory(name) });
    const journaling = new Journaling(this.#context, name);
    const { databases } = await journaling.paths(content.services);
    const exempt = databases.length > 0 ? await content.directoriesAmong?.(databases) ?? [] : [];
    const check = async () => {
      const reason = await this.#problemOf(primary).catch(reasonOf);
      if (reason !== undefined) throw refusal(name, { action: "restore", reason });
    };
    await guarded(async (signal) => {
      // Mark the restored image's data as older than any of the volume's own, by using epoch 0. If the
      // restore is abandoned, the image's mirrors are then deleted, instead of being set aside as if they had
      // newer writes.
      await primary.mount([], { mountId: randomId(), epoch: 0 });
      await primary.bind(`${dir}/data`);
      await journaling.beforeFilling(primary, exempt);
      await content.fill(dir, signal);
      await primary.flush(signal);
    }, {
      checks: [{ everyMs: WATCH_MS, check }],
      unblock: () => primary.abort(),
      signal: this.#context.signal,
    });
    if (!await primary.unmount()) {
      throw refusal(name, { action: "restore", reason: "its new disk image cannot be unmounted; try again" });
    }
    await writeAtomically(`${dir}/mirrored`, "");
    return { sizeBytes, stamp: (await copy.mirror.inspect()).stamp, mirrors: [] };
  }

  async inspect(dir: string): Promise<DiskImage | undefined> {
    if (!await exists(imageIn(dir))) return undefined;
    const { copy } = this.#context.files.openDraft(dir);
    const [{ sizeBytes }, { stamp }] = await allDone([copy.usage(), copy.mirror.inspect()]);
    return { sizeBytes, stamp, mirrors: [] };
  }

  async checkRoom(
    volumes: readonly { register: Register; dataBytes: number }[],
    { acceptsLowerMinimum }: MinimumConsent,
  ): Promise<void> {
    const takenBytes = new Map<string, number>();
    for (const { register, dataBytes } of volumes) {
      const chosen = await this.#chooseMirrors(register, { dataBytes, takenBytes, acceptsLowerMinimum });
      for (const { nodeId } of chosen) takenBytes.set(nodeId, (takenBytes.get(nodeId) ?? 0) + dataBytes);
    }
  }

  async stageMirrors(
    dir: string,
    { name, kept, signal, acceptsLowerMinimum }: MinimumConsent & {
      name: string;
      kept: DisposableStack;
      signal: AbortSignal;
    },
  ): Promise<MirrorCopy[]> {
    const { files, nodes, operations, log } = this.#context;
    const mount = this.#mountOf(name);
    await using draft = files.openDraft(dir);
    const { allocatedBytes: dataBytes } = await draft.copy.usage();
    const chosen = await this.#chooseMirrors(mount.value, { dataBytes, acceptsLowerMinimum });
    if (chosen.length === 0) return [];
    for (const { id } of chosen) {
      this.#needed.add(id);
      kept.defer(() => this.#needed.delete(id));
    }
    const register = await mount.change(setStaged(mount.primary, () => chosen));
    const equal: MirrorCopy[] = [];
    const reasons: string[] = [];
    for (const mirror of chosen) {
      using operation = operations.begin(name, {
        kind: "catch-up",
        node: mirror.nodeName,
        totalBytes: dataBytes,
      });
      try {
        await nodes.client(mirror.nodeId).create({ id: mirror.id, register }, { signal });
        await draft.copy.primary.resync(mount.peer(mirror), {
          bytesPerSecond: RESYNC_BYTES_PER_SECOND,
          isOutdated: true,
          dataBytes,
          onProgress: operation.report,
          signal,
        });
        equal.push(mirror);
      } catch (error) {
        signal.throwIfAborted();
        log.warn("cannot copy restored data to a mirror", { volume: name, reason: reasonOf(error) });
        reasons.push(`${mirror.nodeName}: ${reasonOf(error)}`);
      }
    }
    return requireEnough(equal, { register: mount.value, reasons });
  }

  async confirmMirrors(name: string, { mirrors, stamp }: DiskImage): Promise<MirrorCopy[]> {
    const { value } = this.#mountOf(name);
    if (mirrors.length === 0 && hasDefaultMinimum(value.mirroring)) return [];
    const equal: MirrorCopy[] = [];
    const reasons: string[] = [];
    for (const mirror of mirrors) {
      const age = await askAge(this.#context, { mirror, value, shouldRetry: false });
      const reason = age === "silent" ? "it does not respond" : "it has lost its copy";
      if (typeof age !== "string" && isSameStamp(age.stamp, stamp)) equal.push(mirror);
      else reasons.push(`${mirror.nodeName}: ${reason}`);
    }
    return requireEnough(equal, { register: value, reasons });
  }

  async flush(name: string, signal?: AbortSignal): Promise<void> {
    await this.#held.find(name)?.mount.flush(signal);
  }

  async unmount(name: string): Promise<void> {
    await this.flush(name);
    await this.#held.find(name)?.mount.close();
  }

  adopt(dir: string, copy: VolumeCopy): Promise<void> {
    return this.#context.files.adopt(copy, dir);
  }

  async retire({ name, copy }: StoredVolume): Promise<boolean> {
    const { files, store } = this.#context;
    const directory = new VolumeDirectory(name, this.#context);
    if (copy !== undefined) await files.moveTo(copy.id, store.path(name));
    await directory.dropMountPoint();
    if (await exists(imageIn(store.path(name)))) return true;
    // An interrupted conversion between a directory and a disk image can leave the volume's files behind as a
    // plain directory.
    if (!await directory.hasPlainFiles()) return false;
    await directory.unmark();
    return true;
  }

  /**
   * Removes the mirrors that failed restores have left behind from the volumes' replicated state. This
   * includes restores by a previous agent or primary. The mirrors' nodes then delete the files.
   */
  async dropAbandoned(): Promise<void> {
    const isNeeded = ({ id }: MirrorCopy) => this.#needed.has(id);
    for (const { mount } of this.#held.list()) {
      // Skip a volume that another operation is using. Removing mirrors increases the volume's epoch, which
      // would abort a restore that is about to commit.
      if (stagedOf(mount.value).every(isNeeded) || this.#context.directories.reserved.has(mount.name)) {
        continue;
      }
      await mount.change(setStaged(mount.primary, (staged) => staged.filter(isNeeded)));
    }
  }

  #mountOf(name: string) {
    const mount = this.#held.find(name)?.mount;
    if (mount !== undefined) return mount;
    throw refusal(name, { action: "restore", reason: `it no longer belongs to this node${IF_MOVING}` });
  }

  /**
   * Chooses the nodes for the mirrors of a restored volume. Prefers the nodes of its current mirrors if they
   * have space, because they also mirror the volumes that fail over together with it. Other nodes are used
   * only to reach `min_copies`. `takenBytes` has the space that other volumes will need, by node id.
   *
   * Returns no nodes for a volume with the default minimum if the others lack room. The restore then lowers the
   * minimum, which needs consent. It does not do so only because the other nodes are away.
   */
  async #chooseMirrors(
    register: Register,
    { dataBytes, takenBytes, acceptsLowerMinimum }: MinimumConsent & {
      dataBytes: number;
      takenBytes?: ReadonlyMap<string, number>;
    },
  ): Promise<MirrorCopy[]> {
    const { nodes, groups, nodeId: selfId } = this.#context;
    const { key, members } = groups.of(register.name);
    const groupNodes = copiesOf(register).map(({ nodeId }) => nodeId);
    const candidates = nodes.candidates(key, { members, groupNodes }).filter(({ id }) => id !== selfId)
      .sort((a, b) => Number(b.hasGroup) - Number(a.hasGroup) || Number(b.isEligible) - Number(a.isEligible));
    const neededBytes = (id: string) => dataBytes + (takenBytes?.get(id) ?? 0);
    const chosen: MirrorCopy[] = [];
    const reasons: string[] = [];
    for (const { id: nodeId, name: nodeName, hasGroup } of candidates) {
      if (chosen.length + 1 >= (hasGroup ? register.mirroring!.wanted : minCopiesOf(register))) break;
      const reason = await nodes.refusal(nodeId, neededBytes(nodeId));
      if (reason === "") chosen.push({ id: randomId(), nodeId, nodeName, isInSync: false });
      else if (reasons.length < register.mirroring!.wanted) reasons.push(`${nodeName}: ${reason}`);
    }
    if (chosen.length === 0 && hasDefaultMinimum(register.mirroring)) {
      for (const { id: nodeId } of candidates) {
        if (await nodes.fit({ nodeId }, { neededBytes: neededBytes(nodeId) }) !== "refuses") continue;
        if (acceptsLowerMinimum || minCopiesOf(register) === 1) return [];
        throw loweringRefusal(register.name, `no other node has room for its data (${reasons.join("; ")})`);
      }
    }
    return requireEnough(chosen, { register, reasons });
  }

  /**
   * Returns why no more data can be written to a new disk image, or undefined if writing can go on. The
   * disk may be failing or hanging, its only free space may be the reserve for the running workloads, or the
   * image's mount may have failed.
   */
  async #problemOf(primary: Primary): Promise<string | undefined> {
    await this.#context.files.reclaim(0);
    const { roomBytes, reserveBytes } = await this.#context.files.room();
    const full = `the disk of its node has no free space beyond its reserve of ${
      formatSize(reserveBytes)
    }; free space there`;
    if (roomBytes <= 0) return full;
    const state = await primary.check(ANSWER_MS);
    if (isOneOf(state.kind, ["unmounted", "changing", "serving"])) return undefined;
    if (state.kind === "disk-failed") {
      return state.isFull ? full : `the disk of its node fails: ${state.reason}`;
    }
    return state.kind === "disk-hangs"
      ? "the disk of its node hangs"
      : "the mount of its new disk image has failed; try again";
  }
}

/**
 * Returns `mirrors` if there are enough of them for `min_copies`. Otherwise throws `precondition`, with the
 * `reasons` why other nodes cannot store a mirror.
 */
function requireEnough(
  mirrors: MirrorCopy[],
  { register, reasons }: { register: Register; reasons: readonly string[] },
): MirrorCopy[] {
  const { name } = register;
  const count = mirrors.length + 1;
  const minCopies = minCopiesOf(register);
  if (count >= minCopies) return mirrors;
  const why = reasons.join("; ") || "no other node is reachable";
  throw refusal(name, {
    action: "restore",
    reason:
      `the restored data gets only ${count} of the ${minCopies} copies that min_copies requires (${why}); ` +
      `fix that, add a node, or run "${commandLine`hypercore volume set ${name} --min-copies ${count}`}"`,
  });
}
