/**
 * A large, busy plain directory can never be backed up, because its changes cannot be read within one pause of
 * its workloads. As a disk image it can, because a snapshot is read after the pause.
 */

import { untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { adviseSnapshots } from "../../spec/advice.ts";
import type { MirroredVolumes } from "../volumes/mirrored_volumes.ts";
import { PauseTooLong } from "./directory_backup.ts";

/**
 * Converts a volume to a disk image if its backups have repeatedly needed too long a pause. A single overrun may
 * be a burst of writes, which is not worth a restart. Returns the error to report for the failed backup.
 */
export async function remedyOverrun(
  overrun: PauseTooLong,
  { mirrors, signal }: { mirrors?: Pick<MirroredVolumes, "addSnapshots">; signal: AbortSignal },
): Promise<PauseTooLong> {
  const { volume, isRepeated } = overrun;
  if (!isRepeated || mirrors === undefined) return overrun;
  // The conversion continues if the backup is canceled.
  const remedy = await untilAborted(mirrors.addSnapshots(volume), signal).then(
    (isConverted) =>
      isConverted ? "the volume is now a disk image, so its next backup needs only a brief pause" : undefined,
    (error) => {
      signal.throwIfAborted();
      return `it could not be converted to a disk image. ${reasonOf(error)}. After fixing that, ${
        adviseSnapshots(volume)
      }`;
    },
  );
  return new PauseTooLong(volume, { isRepeated, remedy, cause: overrun });
}
