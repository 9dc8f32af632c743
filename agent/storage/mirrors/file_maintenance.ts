import { formatSize } from "../../../runtime/kernel/disk_level.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { VolumeCopy } from "../../../runtime/volumes/mod.ts";
import { copiesOf } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import { hasDiverged } from "./core/lineage.ts";
import { actionForFile } from "./core/steps.ts";
import type { RestoredImages } from "./restored_images.ts";
import { setAside } from "./set_aside.ts";

const MAINTENANCE_MS = 2_000;
/** A node with copies emits a warning if its disk has fewer than this many free bytes beyond the reserve. */
const LOW_DISK_BYTES = 2 ** 30;

/**
 * Keeps the files of this node's volume copies consistent with the volumes' replicated state, and warns
 * before the files fill the disk. Runs until the agent stops.
 */
export function keepFiles(
  context: MirrorContext,
  { follow, images }: { follow: (value: Register) => void; images: RestoredImages },
): Promise<void> {
  const { files, registers, note, signal, log } = context;
  let wasLow = false;
  const checkDisk = async () => {
    const freeBytes = files.list().length > 0 ? await files.freeBytes() : Infinity;
    const isLow = freeBytes < (wasLow ? 2 : 1) * LOW_DISK_BYTES;
    if (isLow && !wasLow) {
      note(`the disk with this node's copies of volumes has only ${formatSize(freeBytes)} left`, undefined);
    }
    wasLow = isLow;
  };
  const report = (error: unknown) =>
    log.warn("cannot check the mirrored volumes on this node", { reason: reasonOf(error) });
  return repeat(async () => {
    for (const file of files.list()) {
      const value = registers.records.get(file.volumeId);
      if (value === undefined) continue;
      follow(value);
      await settle(context, { file, value }).catch(report);
    }
    await images.dropAbandoned().catch(report);
    await checkDisk();
  }, { everyMs: MAINTENANCE_MS, onError: report, signal }).ended;
}

async function settle(
  context: MirrorContext,
  { file, value }: { file: VolumeCopy; value: Register },
): Promise<void> {
  const { files, nodes, directories } = context;
  // Do not touch the disk image of the volume's primary copy, because a conversion of the volume may be using
  // it right now.
  if (value.copyId === file.id) return;
  // Leave the files alone while the volume is reserved for an operation. A restore may be about to set aside
  // the disk image that it has replaced.
  if (directories.reserved.has(value.name)) return;
  if (nodes.isRevoked(value.holder)) await files.closeExport(file.id);
  const action = await actionFor(context, { file, value });
  if (action === "keep") return;
  if (action !== "delete" && await files.has(file.id)) {
    await setAside(context, { file, value, hasDiverged: action === "diverged" });
  }
  await files.remove(file.id);
}

/**
 * Decides whether to keep, delete or set aside the disk image of a volume copy, like {@linkcode
 * actionForFile}. Also reads the version stamp in the image, to detect writes that the volume's current data
 * lacks.
 */
async function actionFor(
  { files, registers }: MirrorContext,
  { file, value }: { file: VolumeCopy; value: Register },
): Promise<ReturnType<typeof actionForFile>> {
  const action = actionForFile(file, value);
  const isInSync = (value: Register) =>
    copiesOf(value).some(({ id, isInSync }) => id === file.id && isInSync);
  if (action === "set-aside" || action === "diverged") return action;
  if (value.holder === "" || isInSync(value) || !await files.has(file.id)) {
    return action;
  }
  const { stamp } = await files.get(file.id).mirror.inspect();
  if (!hasDiverged(stamp, value)) return action;
  // The copy may only seem to have diverged because this node's cached state of the volume is outdated. Check
  // again with the current state.
  const { value: latest, isCurrent } = await registers.read(value);
  return isCurrent && !isInSync(latest) && hasDiverged(stamp, latest) ? "diverged" : "keep";
}
