import type { SavedVolume } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import type { RecoveredVolume } from "../../storage/volumes/restores.ts";

/** Returns the mirror settings that an offsite backup records for a volume; undefined if it has none. */
export function mirroringOf({ mirroring }: Pick<SavedVolume, "mirroring">): RecoveredVolume["mirroring"] {
  return mirroring && {
    wanted: mirroring.wanted,
    ...mirroring.defaultsFor !== undefined && { defaultsFor: mirroring.defaultsFor },
    snapshots: mirroring.snapshots,
    requested: mirroring.requested,
    minCopies: mirroring.minCopies,
    requestedMin: mirroring.requestedMin,
    sizeBytes: Number(mirroring.sizeBytes),
    limitBytes: Number(mirroring.limitBytes),
  };
}
