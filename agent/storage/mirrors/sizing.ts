import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { CopyUsage } from "../../../runtime/mirror/contract.ts";
import { copiesOf, growsByItself, isSingleImage, mirrorsInSync } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import { chosenCopiesOf, hasSpare } from "../volumes/core/spare.ts";
import type { MirrorContext } from "./context.ts";
import { firstSize, isNearlyFull, neededSpace, nextSize } from "./core/growth.ts";
import { limitingSpaces } from "./core/spare_steps.ts";
import { setOwnSize } from "./core/steps.ts";
import type { Repairs } from "./repairs.ts";
import type { VolumeMount } from "./volume_mount.ts";

/**
 * Chooses the size of a volume that has no configured size, by applying the rules in `core/growth.ts`.
 * `Conversions` performs the resize.
 */
export class Sizing {
  readonly #context: MirrorContext;
  readonly #mount: VolumeMount;
  readonly #repairs: Repairs;

  constructor(context: MirrorContext, { mount, repairs }: { mount: VolumeMount; repairs: Repairs }) {
    this.#context = context;
    this.#mount = mount;
    this.#repairs = repairs;
  }

  /** Returns the size of the disk image that replaces a plain directory with `dataBytes` of data. */
  async firstSize(register: Register, dataBytes: number): Promise<number> {
    if (!growsByItself(register)) return register.mirroring!.sizeBytes;
    const planned = await this.#repairs.plannedNodes(dataBytes);
    const freeSpaces = await Promise.all(planned.map(({ id }) => this.#freeSpace({ nodeId: id })));
    return firstSize(dataBytes, [
      await this.#context.files.freeBytes() + dataBytes,
      ...limitingSpaces(register, freeSpaces),
    ]);
  }

  /**
   * If the volume should grow, stores a larger size in its replicated state. Throws `unavailable` if no
   * majority of the voting nodes responds.
   */
  async review({ sizeBytes, level }: CopyUsage): Promise<void> {
    const { files, note } = this.#context;
    const mount = this.#mount;
    const { value } = mount;
    if (!growsByItself(value) || level === undefined) return;
    // Do not grow a disk image that has no mirrors and that no workload uses, such as the old data that a
    // restore has set aside.
    if (isSingleImage(value) && this.#context.manager.usersOf(mount.name).length === 0) return;
    // Grow the volume only while all its copies are in sync. A copy that is out of sync may be on a full
    // disk. Growing would also invalidate the bitmap of the blocks that this copy has missed. But a volume that
    // is nearly full does not wait for its spare.
    const mirrors = mirrorsInSync(value);
    const state = await mount.copy.primary.fileSystem();
    const awaited = hasSpare(value.mirroring) && isNearlyFull(level)
      ? chosenCopiesOf(value.mirroring)
      : Math.max(copiesOf(value).length, value.mirroring!.wanted);
    if (mirrors.length + 1 < awaited || state === undefined || state.isDamaged) return;
    if (state.filledBytes < value.mirroring!.sizeBytes) return;
    // If growing the volume would restart its workloads or abort a backup, wait until the volume is nearly
    // full.
    const isHarmless = state.growsMounted && !mount.copy.primary.isSnapshotInUse;
    if (!isHarmless && !isNearlyFull(level)) return;
    const neededBytes = neededSpace({ sizeBytes, level });
    if (neededBytes > 0) await files.reclaim(neededBytes, value.copyId);
    const { roomBytes } = await files.room(value.copyId);
    if (nextSize({ sizeBytes, level }, [roomBytes]) === undefined) return;
    const freeSpaces = await Promise.all(
      mirrors.map(async (each) => await this.#freeSpace({ ...each, neededBytes }) ?? 0),
    );
    const next = nextSize({ sizeBytes, level }, [roomBytes, ...limitingSpaces(value, freeSpaces)]);
    if (next !== undefined && growsByItself(await mount.change(setOwnSize(mount.primary, next)))) {
      note(`volume "${mount.name}" grows to ${formatSize(next)}`, mount.name);
    }
  }

  /** Returns the bytes that a copy may occupy on its node, or undefined if the node does not report this. */
  #freeSpace(copy: { id?: string; nodeId: string; neededBytes?: number }): Promise<number | undefined> {
    const { nodes, signal, log } = this.#context;
    return nodes.room(copy, signal).catch((error) => {
      log.debug("cannot ask a node for its free space", { node: copy.nodeId, reason: reasonOf(error) });
      return undefined;
    });
  }
}
