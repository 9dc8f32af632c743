/**
 * Finds the volumes that only the images of a change declare, so that the nodes can check the copies of these
 * volumes before any replica stops, and so that they count towards the limit of a backup.
 *
 * @module
 */
import type { Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { slotVolumeName } from "../../../runtime/volumes/generated_names.ts";
import { declaredTargets } from "../../../runtime/volumes/names.ts";
import { LOOKUP_WAIT_MS } from "../../storage/images/image_platforms.ts";
import type { Images } from "../../storage/images/images.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { desiredReplicas, slotIdOf } from "../core/situation.ts";

/** A volume that a replica gets because its image declares the path. */
export interface ImageVolume {
  name: string;
  /** Id of the node that has the volume. Absent if the volume does not exist yet. */
  nodeId?: string;
}

interface Lookup {
  application: string;
  /** The services for which the change starts replicas. */
  started: readonly Service[];
  images: Pick<Images, "declaredVolumes">;
  volumeRecords: Pick<VolumeRecords, "holders">;
  signal?: AbortSignal;
}

/** Returns the volumes of the images of those started services that ask for mirrors or periodic backups. */
export async function protectedImageVolumes(
  services: readonly ServiceRelease[],
  lookup: Lookup,
): Promise<(ImageVolume & { isMirrored: boolean })[]> {
  const { application, started, volumeRecords } = lookup;
  const replicas = desiredReplicas({ services });
  const volumes = await Promise.all(started.map(async (service) => {
    const isMirrored = service.template.volumeCopies > 1;
    if (!isMirrored && service.template.backup === undefined) return [];
    const targets = await unmountedTargets(service, lookup);
    return replicas.filter(({ release }) => release.service.name === service.name)
      .flatMap((replica) => targets.map((target) => slotVolumeName(slotIdOf(application, replica), target)))
      .map((name) => ({ name, nodeId: volumeRecords.holders(name).at(0)?.nodeId, isMirrored }));
  }));
  return volumes.flat();
}

/** Returns the paths that a service's image declares, and at which the service mounts nothing. */
async function unmountedTargets({ template }: Service, { images, signal }: Lookup): Promise<string[]> {
  const { imageRef, imageDigest, mounts, files } = template;
  const mounted = [...mounts, ...files].map(({ target }) => target);
  using scope = new AbortScope([signal], { timeoutMs: LOOKUP_WAIT_MS });
  try {
    const version = { digest: imageDigest || undefined, signal: scope.signal };
    const declared = declaredTargets(await images.declaredVolumes?.(imageRef, version) ?? []);
    return declared.filter((target) => !mounted.includes(target));
  } catch {
    signal?.throwIfAborted();
    // The image may not be built yet, or its registry may be slow. The replica's start checks the copies too.
    return [];
  }
}
