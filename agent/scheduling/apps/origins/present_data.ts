/** Brings the stored origins and guards of an application up to date with its services and volumes. Without I/O. */

import { create } from "@bufbuild/protobuf";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type GuardedMount,
  GuardedMountSchema,
  type VolumeOrigin,
  VolumeOriginSchema,
} from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isFolderVolume, mountName, mountsOf, sourceKey } from "../../../spec/mount_sources.ts";
import { isInPart, isSamePart, partAround, partName, partOf } from "../../../spec/volume_parts.ts";

/**
 * Returns the origins, and one more for each converted path that services can write and that has none: it has begun empty.
 * A copy of a project's folder that no service can write has no data of its own, and gets none.
 */
export function withImpliedOrigins(
  { origins, volumes }: Pick<AppFolders, "origins" | "volumes">,
  { application, services }: { application: string; services: readonly Service[] },
): VolumeOrigin[] {
  const written = services.flatMap(mountsOf).filter(({ type, readOnly }) => type === "volume" && !readOnly);
  const ofNodes = volumes.map(partAround);
  const parts = new Map([...ofNodes, ...written.map(partOf)].map((part) => [partName(part), part]));
  for (const origin of origins) parts.delete(partName(origin));
  const implied = [...parts.values()].filter(({ volume }) => isFolderVolume(volume, application))
    .map((part) => ({ ...part, kind: ofNodes.some((each) => isSamePart(each, part)) ? "node" : "project" }));
  return [...origins, ...implied.map((each) => create(VolumeOriginSchema, each))];
}

/** Returns the guards once these services run. Of several services with one name, the last counts. */
export function guardsWith(
  services: readonly Service[],
  { mounts, origins }: Pick<AppFolders, "mounts" | "origins">,
): GuardedMount[] {
  const stored = new Map(mounts.map((guard) => [nameOf(guard), guard]));
  const guards = new Map(stored);
  for (const each of services) {
    for (const mount of mountsOf(each)) {
      const service = each.name;
      const name = mountName({ service, target: mount.target });
      const before = stored.get(name);
      const volume = origins.some((origin) => origin.kind !== "node" && isInPart(mount, origin))
        ? mount.source
        : before?.volume;
      const aliases = before && sourceKey(before.mount!) === sourceKey(mount) ? before.aliases : [];
      if (volume === undefined || !["volume", "bind"].includes(mount.type)) guards.delete(name);
      else guards.set(name, create(GuardedMountSchema, { service, mount, volume, aliases }));
    }
  }
  return [...guards.values()];
}

/** Returns the `SERVICE:TARGET` of a guard. */
export function nameOf({ service, mount }: GuardedMount): string {
  return mountName({ service, target: mount!.target });
}
