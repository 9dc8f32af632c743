import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { copiesOf, minCopiesOf, mirrorsInSync } from "../volumes/core/mirroring.ts";
import type { MirrorCopy } from "../volumes/core/register.ts";
import { type MirrorContext, refusal } from "./context.ts";
import type { Conversions } from "./conversions.ts";
import { type MirrorDisk, ReserveUse } from "./core/reserve_use.ts";
import { amend } from "./core/steps.ts";
import type { VolumeMount } from "./volume_mount.ts";

/** Growth of a volume after which its mirrors are asked for their free space, in bytes. */
const STEP_BYTES = 1 << 20;
/**
 * The mirrors of a volume that does not grow are asked again after the time in which other writers could use up their
 * free space at `BYTES_PER_MS`. That time is at least `MIN_ASK_MS` and at most `MAX_ASK_MS`.
 */
const [BYTES_PER_MS, MIN_ASK_MS, MAX_ASK_MS] = [100_000, 4_000, 60_000];
/** Timeout for a mirror to report its free space, in milliseconds. */
const ANSWER_MS = 1_000;
/** Amount of deleted data for which a volume is mounted again, in bytes. */
const DELETED_BYTES = 16 << 20;

/** Keeps a volume from using up the reserve of its mirrors' disks. `DiskWatch` does so for this node's disk. */
export class ReserveWatch {
  readonly #context: MirrorContext;
  readonly #mount: VolumeMount;
  readonly #conversions: Conversions;
  readonly #use = new ReserveUse();
  /** The latest response of each mirror, by copy id. `roomBytes` is what the volume may take without the reserve. */
  readonly #answers = new Map<string, { roomBytes: number; reserveBytes: number }>();
  /** The space that the volume took when the mirrors were last asked, and when to ask again if that stays. */
  #asked = { bytes: 0, againMs: -Infinity };
  /** The size of the files at the last call of {@linkcode giveBack}. */
  #dataBytes = Infinity;
  /** The part of the space without files that cannot be given back, such as the journal. */
  #overheadBytes: number;

  constructor(context: MirrorContext, parts: { mount: VolumeMount; conversions: Conversions }) {
    this.#context = context;
    this.#mount = parts.mount;
    this.#conversions = parts.conversions;
    this.#overheadBytes = (parts.mount.value.mirroring?.trimAtBytes ?? DELETED_BYTES) - DELETED_BYTES;
  }

  /**
   * Limits the volume to the room on the mirrors that `min_copies` needs. Stops the workloads that write to it, if
   * it is using up the reserve there.
   */
  async enforce(): Promise<void> {
    const mount = this.#mount;
    const { isOpen, value, name } = mount;
    if (!isOpen) return;
    if (minCopiesOf(value) === 1) return await mount.limitImage(Infinity);
    const { allocatedBytes: bytes } = await mount.copy.usage();
    if (Math.abs(bytes - this.#asked.bytes) < STEP_BYTES && performance.now() < this.#asked.againMs) return;
    const mirrors = mirrorsInSync(value);
    const disk = (await this.#disksOf(mirrors, bytes)).at(mirrors.length + 1 - minCopiesOf(value));
    const nowMs = performance.now();
    const waitMs = Math.min(MAX_ASK_MS, Math.max(MIN_ASK_MS, (disk?.headroomBytes ?? 0) / BYTES_PER_MS));
    this.#asked = { bytes, againMs: nowMs + waitMs };
    if (disk === undefined) return await mount.limitImage(Infinity);
    const { isExcessive, limitBytes } = this.#use.review(bytes, { disk, nowMs });
    if (!isExcessive) return await mount.limitImage(disk.reserveBytes > 0 ? limitBytes : Infinity);
    const { manager } = this.#context;
    const reason = `it was filling the disk of node "${disk.nodeName}", where a copy of volume "${name}" ` +
      `takes ${formatSize(bytes)}; free space there, or start it again and delete files`;
    const writers = manager.usersOf(name).filter(({ spec }) =>
      volumeNames(spec.mounts.filter(({ isReadOnly }) => !isReadOnly)).includes(name)
    );
    await allDone([
      ...writers.map(({ id }) => manager.fail(id, { reason, graceMs: 0 })),
      this.#recordBlame(true),
    ]);
    await mount.limitImage(limitBytes);
    this.#use.noteStopped((await mount.copy.usage()).allocatedBytes);
  }

  /**
   * Gives the space of deleted files back to mirrors that are short of space, if the data path does not do so by
   * itself. That needs a new mount, so it restarts no workload unless this volume has filled the disks.
   */
  async giveBack(): Promise<void> {
    const mount = this.#mount;
    const { isOpen, value, name } = mount;
    if (!isOpen) return;
    const isBlamed = value.mirroring?.trimAtBytes !== undefined;
    const isDue = await this.#hasDeletedFiles() &&
      this.#context.manager.usersOf(name)
        .every(({ phase, spec }) => phase === "stopped" || (isBlamed && spec.job === undefined));
    if (!isDue && !isBlamed) return;
    const mirrors = copiesOf(value).filter(({ id }) => id !== value.copyId);
    const disks = await this.#disksOf(mirrors, (await mount.copy.usage()).allocatedBytes);
    if (disks.every(({ headroomBytes }) => headroomBytes >= 0)) {
      if (isBlamed && disks.length === mirrors.length) await this.#recordBlame(false);
      return;
    }
    if (!isDue) return;
    await this.#conversions.trim();
    if (mount.trimsNext) {
      // Do not restart the workloads for each further attempt.
      await this.#recordBlame(false);
      const reason = "it cannot be unmounted cleanly; stop its workloads for a minute";
      throw refusal(name, { action: "give back the space of deleted files in", reason });
    }
    this.#overheadBytes = (await mount.copy.deletedSpace?.())?.deletedBytes ?? 0;
    if (isBlamed) await this.#recordBlame(true);
  }

  /** Returns whether enough files were deleted for a new mount, and the deleting has ended. */
  async #hasDeletedFiles(): Promise<boolean> {
    const space = await this.#mount.copy.deletedSpace?.();
    if (space === undefined) return false;
    const isDeleting = space.dataBytes < this.#dataBytes;
    this.#dataBytes = space.dataBytes;
    this.#overheadBytes = Math.min(this.#overheadBytes, space.deletedBytes);
    return !isDeleting && space.deletedBytes - this.#overheadBytes >= DELETED_BYTES;
  }

  /** Stores in the volume's register whether the volume has filled the disks, for later agents and primaries too. */
  async #recordBlame(isBlamed: boolean): Promise<void> {
    const trimAtBytes = isBlamed ? this.#overheadBytes + DELETED_BYTES : undefined;
    await this.#mount.change(amend(this.#mount.primary, { trimAtBytes }));
  }

  /**
   * Returns the disks of these mirrors, the fullest first, for a volume that takes `bytes`. If a mirror does not
   * respond, as when a fast writer saturates its link, its previous response counts.
   */
  async #disksOf(
    mirrors: readonly MirrorCopy[],
    bytes: number,
  ): Promise<(MirrorDisk & { nodeName: string })[]> {
    const { nodes, signal } = this.#context;
    const listed = copiesOf(this.#mount.value).map(({ id }) => id);
    for (const id of this.#answers.keys()) if (!listed.includes(id)) this.#answers.delete(id);
    await Promise.allSettled(mirrors.map(async ({ nodeId, id: copyId }) => {
      const { roomBytes = Infinity, takenBytes, reserveBytes } = await nodes.client(nodeId)
        .probe({ copyId }, { signal, timeoutMs: ANSWER_MS });
      this.#answers.set(copyId, { roomBytes: roomBytes - takenBytes + bytes, reserveBytes });
    }));
    return mirrors.flatMap(({ id, nodeName }) => {
      const answer = this.#answers.get(id);
      return answer
        ? [{ nodeName, reserveBytes: answer.reserveBytes, headroomBytes: answer.roomBytes - bytes }]
        : [];
    }).sort((a, b) => a.headroomBytes - b.headroomBytes);
  }
}
