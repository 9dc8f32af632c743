import { create } from "@bufbuild/protobuf";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { GuardedMountSchema, type MountChoice } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { mountName, sourceChanges, withKeptSources } from "../../../spec/mount_sources.ts";
import type { VolumeRecords } from "../../../storage/volumes/volume_records.ts";
import { flagsFor, placedMounts } from "./mount_rules.ts";

/**
 * Returns the services of a rollback with the folders that the `present` ones have in place, where their revision had a sent copy. With
 * that copy, the path would look live while no service reads it.
 */
export function withLiveFolders(
  earlier: readonly Service[],
  { present, choices, volumeRecords }: {
    present: readonly Service[];
    choices: readonly MountChoice[];
    volumeRecords: Pick<VolumeRecords, "homes">;
  },
): { services: Service[]; notes: string[] } {
  const guards = placedMounts(present).map((each) => create(GuardedMountSchema, each));
  const kept = earlier.map((service) =>
    sourceChanges(service, { guards, choices }).filter(({ given, choice, guard: { mount } }) =>
      given.type === "content" && choice !== "switch" &&
      volumeRecords.homes.ofVolumes([mount!.source])?.folders.some((each) => each.volume === mount!.source)
    )
  );
  return {
    services: earlier.map((service, at) => withKeptSources(service, kept[at])),
    notes: kept.flat().map((each) =>
      `${mountName(each)} keeps its folder in place; ${
        flagsFor([each], "switch")
      } gives it that revision's copy instead`
    ),
  };
}
