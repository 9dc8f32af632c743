import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { copiesOf, minCopiesOf, mirrorsInSync } from "../volumes/core/mirroring.ts";
import type { MirrorCopy } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import type { Conversions } from "./conversions.ts";
import { type MirrorDisk, ReserveUse } from "./core/reserve_use.ts";
import type { VolumeMount } from "./volume_mount.ts";

/** Growth of a volume after which its mirrors are asked for their free space, in bytes. */
const STEP_BYTES = 1 << 20;
/** A mirror that does not report its free space within this many milliseconds counts as having room. */
const ANSWER_MS = 1_000;
/** Amount of deleted data for which a volume is mounted again, in bytes. */
const DELETED_BYTES = 16 << 20;

/** Keeps a volume from using up the reserve of its mirrors' disks. `DiskWatch` does so for this node's disk. */
export class ReserveWatch {
  readonly #context: MirrorContext;
  readonly #mount: VolumeMount;
  readonly #conversions: Conversions;
  readonly #use = new ReserveUse();
  /** The space that the volume took when the mirrors were last asked. */
  #askedBytes = -Infinity;
  /** Whether the volume's writers were stopped, and a mirror has been short of space since. */
  #isBlamed = false;
  /** The size of the files at the last call of {@linkcode giveBack}. */
  #dataBytes = Infinity;
  /** The part of the space without files that cannot be given back, such as the journal. */
  #overheadBytes = 0;

  constructor(context: MirrorContext, parts: { mount: VolumeMount; conversions: Conversions }) {
    this.#context = context;
    this.#mount = parts.mount;
    this.#conversions = parts.conversions;
  }

  /** Stops the workloads that write to the volume, if it is filling the disk of a mirror that `min_copies` needs. */
  async stopIfFilling(): Promise<void> {
    const { isOpen, value, name } = this.#mount;
    if (!isOpen || minCopiesOf(value) === 1) return;
    const { allocatedBytes: bytes } = await this.#mount.copy.usage();
    if (Math.abs(bytes - this.#askedBytes) < STEP_BYTES) return;
    this.#askedBytes = bytes;
    const mirrors = mirrorsInSync(value);
    const unneededCount = mirrors.length + 1 - minCopiesOf(value);
    const disk = (await this.#lowDisks(mirrors)).at(unneededCount);
    if (!this.#use.isExcessive(bytes, { disk, nowMs: performance.now() })) return;
    this.#isBlamed = true;
    const { manager } = this.#context;
    const reason = `it was filling the disk of node "${disk!.nodeName}", where a copy of volume "${name}" ` +
      `takes ${formatSize(bytes)}; free space there, or start it again and delete files`;
    const writers = manager.usersOf(name).filter(({ spec }) =>
      volumeNames(spec.mounts.filter(({ isReadOnly }) => !isReadOnly)).includes(name)
    );
    await allDone(writers.map(({ id }) => manager.fail(id, { reason, graceMs: 0 })));
  }

  /**
   * Gives the space of deleted files back to mirrors that are short of space, if the data path does not do so by
   * itself. That needs a new mount, so it restarts no workload unless this volume has filled the disks.
   */
  async giveBack(): Promise<void> {
    const { isOpen, value, name } = this.#mount;
    const space = isOpen ? await this.#mount.copy.deletedSpace?.() : undefined;
    if (space === undefined) return;
    const isDeleting = space.dataBytes < this.#dataBytes;
    this.#dataBytes = space.dataBytes;
    this.#overheadBytes = Math.min(this.#overheadBytes, space.deletedBytes);
    if (isDeleting || space.deletedBytes - this.#overheadBytes < DELETED_BYTES) return;
    const active = this.#context.manager.usersOf(name).filter(({ phase }) => phase !== "stopped");
    if (active.some(({ spec }) => !this.#isBlamed || spec.job !== undefined)) return;
    const lowDisks = await this.#lowDisks(copiesOf(value).filter(({ id }) => id !== value.copyId));
    if (lowDisks.length === 0) return void (this.#isBlamed = false);
    await this.#conversions.trim();
    this.#overheadBytes = (await this.#mount.copy.deletedSpace?.())?.deletedBytes ?? 0;
  }

  /** Returns the disks of these mirrors that are down to their reserve, the fullest first. */
  async #lowDisks(mirrors: readonly MirrorCopy[]): Promise<(MirrorDisk & { nodeName: string })[]> {
    const { nodes, signal } = this.#context;
    const answers = await Promise.allSettled(mirrors.map(async ({ nodeId, nodeName, id: copyId }) => {
      const { roomBytes = Infinity, takenBytes, reserveBytes } = await nodes.client(nodeId)
        .probe({ copyId }, { signal, timeoutMs: ANSWER_MS });
      return { nodeName, reserveBytes, freeBytes: roomBytes - takenBytes + reserveBytes };
    }));
    return answers.flatMap((answer) => answer.status === "fulfilled" ? [answer.value] : [])
      .filter(({ freeBytes, reserveBytes }) => freeBytes < reserveBytes)
      .sort((a, b) => a.freeBytes - b.freeBytes);
  }
}
