import { create, fromBinary } from "@bufbuild/protobuf";
import { AppRecordSchema, type Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type SavedCluster,
  SavedMirroringSchema,
  type SavedVolume,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { APP, REVISION } from "../../apps/store/keys.ts";
import { decodeRevision } from "../../apps/store/revision_encoding.ts";
import { serviceGroups } from "../../apps/core/service_groups.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { groupsOf, isOfGroup } from "../../spec/service_groups.ts";
import { settingsOf } from "../../storage/volumes/core/mirroring.ts";
import type { VolumeSettings } from "../../storage/volumes/core/register.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";

/** Returns the mirror settings that an offsite backup records for a volume; undefined if it has none. */
export function mirroringOf({ mirroring }: Pick<SavedVolume, "mirroring">): VolumeSettings | undefined {
  if (mirroring === undefined) return undefined;
  const { sizeBytes, limitBytes } = mirroring;
  return settingsOf({ ...mirroring, sizeBytes: Number(sizeBytes), limitBytes: Number(limitBytes) });
}

/** Adds the present settings of a volume, if it has any, to its description in an offsite backup. */
export function withMirroring(volume: SavedVolume, records: Pick<VolumeRecords, "get">): SavedVolume {
  const mirroring = records.get(volume.id)?.mirroring;
  if (mirroring === undefined) return volume;
  const sizes = { sizeBytes: BigInt(mirroring.sizeBytes), limitBytes: BigInt(mirroring.limitBytes ?? 0) };
  return { ...volume, mirroring: create(SavedMirroringSchema, { ...settingsOf(mirroring), ...sizes }) };
}

/** Returns the services in the desired revisions of a backup's applications. */
export function desiredServices({ records }: Pick<SavedCluster, "records">): Service[] {
  const desired = new Set(
    records.filter(({ key }) => key.startsWith(APP))
      .map(({ key, value }) =>
        `${REVISION}${key.slice(APP.length)}/${fromBinary(AppRecordSchema, value).revision}`
      ),
  );
  return records.filter(({ key }) => desired.has(key)).flatMap(({ value }) => {
    try {
      return decodeRevision(value).services.map(({ service }) => service);
    } catch {
      return []; // A damaged revision must not prevent the recovery of the volumes.
    }
  });
}

/**
 * Partitions the volumes `names` into the groups that fail over together, according to the workloads and
 * applications of a backup. All revisions of an application count, because a rollback can return to any of them.
 */
export function failoverGroups(
  names: readonly string[],
  { records, workloads }: Pick<SavedCluster, "records" | "workloads">,
): string[][] {
  const revisions = records.filter(({ key }) => key.startsWith(REVISION));
  const ofServices = [...Map.groupBy(revisions, ({ key }) => key.split("/")[1])]
    .flatMap(([application, saved]) => {
      const all = saved.map(({ value }) => decodeRevision(value));
      return serviceGroups(application, { current: all, all });
    });
  const usedTogether = [
    ...ofServices.map((group) => names.filter((name) => isOfGroup(name, group))),
    ...workloads.map(({ request }) => requestedVolumes(request!).filter((name) => names.includes(name))),
    // The volumes that an image declares for one replica, and any other volume by itself.
    ...Map.groupBy(names, (name) => slotOfVolume(name) ?? name).values(),
  ];
  return groupsOf(usedTogether, (volumes) => volumes).map(({ volumes }) => volumes);
}
