/** Keeps a service from starting on an empty volume in place of an external one that does not exist. */

import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { isAnonymous } from "../../../runtime/volumes/generated_names.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { VolumeCluster } from "../../storage/volumes/volume_copies.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

export interface ExternalVolumesOptions {
  volumeRecords: Pick<VolumeRecords, "holders">;
  volumes: { copies: { cluster: Pick<VolumeCluster, "catchUp" | "uncertainty"> } };
}

/**
 * Throws `precondition` if one of the services mounts an external volume that the cluster does not have. A
 * volume on an unreachable node exists, and its service waits for that node.
 */
export async function requireExternalVolumes(
  services: readonly Service[],
  { volumeRecords, volumes, action }: ExternalVolumesOptions & { action: string },
): Promise<void> {
  for (const service of services) {
    const mounted = requestedVolumes(service.template);
    for (const name of service.externalVolumes.filter((name) => mounted.includes(name))) {
      // An anonymous volume has no record, but no node creates it for a mount either.
      const exists = () =>
        isAnonymous(name) || volumeRecords.holders().some((each) => isFor(service, name, each));
      if (exists()) continue;
      const { cluster } = volumes.copies;
      await cluster.catchUp();
      if (exists()) continue;
      const problem = problemOf(service, { name, uncertainty: cluster.uncertainty() });
      throw cannot(
        action,
        "precondition",
        `service "${service.name}" mounts the external volume "${name}", ${problem}`,
      );
    }
  }
}

/** Reports whether a volume is the one that a service mounts as `name`. A global service has one on each node. */
function isFor({ isGlobal }: Service, name: string, volume: { name: string }): boolean {
  return name === (isGlobal ? /^(.+)\.[a-z0-9]{1,8}$/.exec(volume.name)?.[1] : volume.name);
}

function problemOf(
  { isGlobal }: Service,
  { name, uncertainty }: { name: string; uncertainty?: string },
): string {
  if (uncertainty !== undefined) return `which this node does not know yet: ${uncertainty}`;
  if (isGlobal) {
    return 'but a global service gets a new volume on each node; remove "external" from the volume';
  }
  const copy =
    commandLine`tar --numeric-owner -C "$(docker volume inspect -f '{{.Mountpoint}}' ${name})" -c . | hypercore volume import ${name}`;
  return `which the cluster does not have. Correct the name, or create an empty volume with "${commandLine`hypercore volume create ${name}`}". ` +
    `If Docker has the volume, copy it instead, as root: ${copy}`;
}
