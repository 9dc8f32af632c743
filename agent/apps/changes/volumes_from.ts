/**
 * Checks `volumes_from`. A client copies the mounts that the Compose file lists. Docker also shares the volumes
 * that only an image declares, but here these belong to one replica, so such a service is rejected.
 */

import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { declaredTargets } from "../../../runtime/volumes/names.ts";
import { LOOKUP_MS } from "../../storage/images/image_platforms.ts";
import type { Images } from "../../storage/images/images.ts";

interface Check {
  images: Pick<Images, "declaredVolumes">;
  /** The services for which the change starts replicas. */
  started: readonly Service[];
  action: string;
  isDryRun?: boolean;
  signal?: AbortSignal;
}

/**
 * Throws `precondition` if a service would lack a volume that the image of a service in its `volumes_from`
 * declares. Checks only where one of the two services gets new replicas.
 */
export async function requireSharedImageVolumes(services: readonly Service[], check: Check): Promise<void> {
  for (const heir of services.filter(({ isDisabled }) => !isDisabled)) {
    for (const source of services.filter(({ name }) => heir.volumesFrom.includes(name))) {
      if (!check.started.includes(heir) && !check.started.includes(source)) continue;
      const mounted = [heir, source].flatMap(({ template }) => [...template.mounts, ...template.files])
        .map(({ target }) => target);
      const missing = (await declaredBy(source, check)).filter((target) => !mounted.includes(target));
      if (missing.length === 0) continue;
      const reason = `service "${heir.name}" would not get ${missing.join(", ")} through volumes_from, ` +
        `because only the image of "${source.name}" declares that as a volume; ` +
        `list it in the volumes of "${source.name}"`;
      throw cannot(check.action, "precondition", reason);
    }
  }
}

async function declaredBy(
  { name, template }: Service,
  { images, action, isDryRun, signal }: Check,
): Promise<string[]> {
  const { imageRef, imageDigest } = template;
  using scope = new AbortScope([signal], { timeoutMs: LOOKUP_MS });
  try {
    const version = { digest: imageDigest || undefined, signal: scope.signal };
    return declaredTargets(await images.declaredVolumes?.(imageRef, version) ?? []);
  } catch (error) {
    signal?.throwIfAborted();
    // In a dry run, the image may not have been built yet.
    if (isDryRun) return [];
    const reason =
      `volumes_from needs to know the volumes that the image of "${name}" declares (${reasonOf(error)}); ` +
      "try again, or replace volumes_from by the mounts themselves";
    throw cannot(action, "precondition", reason);
  }
}
