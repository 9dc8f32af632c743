import type { VolumeStore } from "../../runtime/volumes/volume_store.ts";
import { type Epoch, firstValue } from "./core/epochs.ts";
import { type VolumeContent, wentBack } from "./restores.ts";
import type { VolumeCopies } from "./volume_copies.ts";
import { randomId } from "./vote_store.ts";

/** A volume of a cluster that no longer exists, with the epoch that it had there. */
export interface RecoveredVolume extends Epoch {
  id: string;
  name: string;
  /** Time of the data, milliseconds since the epoch. */
  atMs: number;
  /** Absent if the data is lost. Nothing can use the name then, until an operator gives the volume up. */
  content?: VolumeContent;
}

/** Dependencies of {@linkcode recoverVolumes}. */
export interface RecoveredVolumesParts {
  store: VolumeStore;
  copies: VolumeCopies;
  /** Throws `exhausted` if the disk has no space for a volume. */
  requireFree: (name: string, bytes: number) => Promise<void>;
  /** Called when all data is on the disk, before any volume exists. If it throws, nothing has changed. */
  whenCopied: () => Promise<void>;
  nowMs: () => number;
}

/**
 * Continues volumes on this node with their ids, in a new generation: it outranks every copy on a machine that returns. Their names
 * must differ.
 */
export async function recoverVolumes(
  [first, ...others]: readonly RecoveredVolume[],
  parts: RecoveredVolumesParts,
): Promise<void> {
  const { store, copies, requireFree, whenCopied, nowMs } = parts;
  if (first === undefined) return await whenCopied();
  const { id, name, atMs: restoredAtMs, content } = first;
  const { registers, registers: { voter } } = copies.cluster;
  const next = { generation: first.generation + 1, epoch: first.epoch + 1 };
  const copy = { id: randomId(), volumeId: id, ...next };
  const createdAtMs = nowMs();
  await copies.lock.run(name, async () => {
    if (content === undefined) await recoverVolumes(others, parts);
    else {
      const { sizeBytes = 0, fill, ...description } = content;
      await requireFree(name, sizeBytes);
      // Nested, so that each directory stays a draft until all are complete.
      await store.create({ ...description, name, copy, createdAtMs }, async (dir) => {
        await fill(dir);
        await recoverVolumes(others, parts);
      });
    }
    const value = firstValue({ id, name, createdAtMs, ...copies.holding(copy) }, [voter]);
    await registers.create({ ...value, ...next, founder: randomId(), restoredAtMs, hasOldCopies: true });
    if (content !== undefined) copies.cluster.note(wentBack({ name, restoredAtMs }));
  });
}
