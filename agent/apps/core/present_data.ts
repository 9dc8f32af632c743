/**
 * Updates an application's guarded mounts to match its services and volumes. A guarded mount records where a
 * mount's current data is, so that its source changes only if the user confirms that. Performs no I/O.
 */

import { create } from "@bufbuild/protobuf";
import type { AppFolders, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type GuardedMount, GuardedMountSchema } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isSeededVolume, mountName, mountsOf, sourceKey } from "../../spec/home/mount_sources.ts";

/**
 * Returns the application's guarded mounts as they will be once `services` are deployed. A mount is guarded
 * if changing its source needs the user's confirmation. If several services have the same name, the last one
 * counts.
 */
export function guardsWith(
  services: readonly Service[],
  directories: Pick<AppFolders, "mounts" | "origins" | "volumes"> & { application: string },
): GuardedMount[] {
  const stored = new Map(directories.mounts.map((guard) => [nameOf(guard), guard]));
  const guards = new Map(stored);
  const isGuarded = (volume: string) =>
    isSeededVolume(volume, directories) ||
    directories.origins.some((each) => each.volume === volume && each.kind === "docker");
  for (const each of services) {
    for (const mount of mountsOf(each)) {
      const service = each.name;
      const name = mountName({ service, target: mount.target });
      const before = stored.get(name);
      const volume = mount.type === "volume" && isGuarded(mount.source) ? mount.source : before?.volume;
      const aliases = before && sourceKey(before.mount!) === sourceKey(mount) ? before.aliases : [];
      if (volume !== undefined) {
        guards.set(name, create(GuardedMountSchema, { service, mount, volume, aliases }));
      }
    }
  }
  return [...guards.values()];
}

/** Returns the name of a service's mount, as `SERVICE:TARGET`. */
export function nameOf({ service, mount }: GuardedMount): string {
  return mountName({ service, target: mount!.target });
}
