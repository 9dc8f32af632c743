import type { ConnectRouter } from "@connectrpc/connect";
import { BlobService } from "../../proto/gen/hypercore/v1/blob_pb.ts";
import { hasEnded } from "../cluster/core/copies.ts";
import { blobService, Fetchers } from "../images/blob_service.ts";
import { imageKey, type RequiredImages } from "../images/image_garbage.ts";
import { MemberImages } from "../images/member_images.ts";
import { SPARE_INTERVAL_MS, SpareImages } from "../images/spare_images.ts";
import type { SharedParts } from "./cluster_parts.ts";

/** Number of versions of a service's image that each node keeps, so that a rollback needs no download. */
const KEPT_VERSIONS = 2;

/**
 * Shares images and registry credentials among members. This node serves its images to the other members, and can pull images from
 * them. It also keeps its share of the spare copies of loaded images.
 */
export function shareImages(parts: SharedParts, router: ConnectRouter): void {
  const { images, registryLogins } = parts;
  images.shareLogins?.((registry) => registryLogins.find(registry));
  if (images.blobs === undefined) return;
  const fetchers = new Fetchers();
  router.service(BlobService, blobService({ ...parts, blobs: images.blobs, fetchers }));
  images.joinMembers?.(new MemberImages({ ...parts, fetchers }));
  const spares = new SpareImages({ ...parts, steadyMs: () => performance.now() });
  const timer = setInterval(() => void spares.fetch(), SPARE_INTERVAL_MS);
  parts.signal.addEventListener("abort", () => clearInterval(timer));
}

/** Returns the images that workloads, schedules and applications of the cluster need. */
export function requiredImages(
  { core, schedules, apps }: Pick<SharedParts, "core" | "schedules" | "apps">,
): RequiredImages {
  const current = new Set(schedules.list().map(({ request }) => imageKey(request)));
  const history = new Set<string>();
  // If the node of a workload fails, this node may have the only other copy of its image, even if it has pulled that from the member.
  for (const { workload } of core.list()) {
    (hasEnded(workload) ? history : current).add(workload.sourceRequest?.imageDigest ?? "");
  }
  for (const application of apps.names) {
    const versions = new Map<string, Set<string>>();
    for (const { value } of apps.revisions(application)) {
      for (const { service } of value.services) {
        const { name, template } = service!;
        const image = imageKey(template!);
        const latest = versions.get(name) ?? new Set();
        versions.set(name, latest);
        if (latest.size < KEPT_VERSIONS) latest.add(image);
        history.add(image);
      }
    }
    for (const image of [...versions.values()].flatMap((latest) => [...latest])) current.add(image);
  }
  return { current, history };
}
