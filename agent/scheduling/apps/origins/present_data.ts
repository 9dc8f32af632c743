/** Brings the stored guards of an application up to date with its services and volumes. Without I/O. */

import { create } from "@bufbuild/protobuf";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { type GuardedMount, GuardedMountSchema } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isFilledVolume, mountName, mountsOf, sourceKey } from "../../../spec/home/mount_sources.ts";

/** Returns the guards once these services run. Of several services with one name, the last counts. */
export function guardsWith(
  services: readonly Service[],
  folders: Pick<AppFolders, "mounts" | "origins" | "volumes"> & { application: string },
): GuardedMount[] {
  const stored = new Map(folders.mounts.map((guard) => [nameOf(guard), guard]));
  const guards = new Map(stored);
  const isGuarded = (volume: string) =>
    isFilledVolume(volume, folders) ||
    folders.origins.some((each) => each.volume === volume && each.kind === "docker");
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

/** Returns the `SERVICE:TARGET` of a guard. */
export function nameOf({ service, mount }: GuardedMount): string {
  return mountName({ service, target: mount!.target });
}
