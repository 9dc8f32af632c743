/** Decides which version of an image tag a service runs. See docs/explanations/applications.md. */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type {
  ImageVersion,
  Service,
  ServiceImage,
  ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isActive } from "./releases.ts";

/** Number of hexadecimal digits of an image digest that messages show. */
const SHORT_DIGEST = 12;

/** What an application knows about one image tag: the digest in use, and the last pull. */
export type KnownVersion = Omit<ImageVersion, "$typeName">;

/** The image name and digest that a service runs. */
export type RunImage = Omit<ServiceImage, "$typeName">;

/** Returns the image of a service's template or spawn request. */
export function imageOf(service: string, { imageRef, imageDigest }: VmSpawnRequest): RunImage {
  return { service, imageRef, digest: imageDigest || (imageRef.split("@").at(1) ?? "") };
}

/** Compares images by digest, or by name if a digest is unknown, as it is until a service has started. */
export function isSameImage(a: RunImage, b: RunImage): boolean {
  return a.digest === "" || b.digest === "" ? a.imageRef === b.imageRef : a.digest === b.digest;
}

/**
 * Returns whether a service uses the same image as it does in the list `recorded`. If the list lacks the
 * service, because it is new or renamed, the image of any listed service counts.
 */
export function isRecorded(image: RunImage, recorded: readonly RunImage[]): boolean {
  const own = recorded.filter(({ service }) => service === image.service);
  return (own.length > 0 ? own : recorded).some((each) => isSameImage(each, image));
}

/** Returns the names of two different images for a message, with short digests if they have the same tag. */
export function imageNames(a: RunImage, b: RunImage): string[] {
  return [a, b].map(({ imageRef, digest }) =>
    a.imageRef === b.imageRef ? `${imageRef} (${digest.split(":").at(-1)!.slice(0, SHORT_DIGEST)})` : imageRef
  );
}

/**
 * Returns the image of each enabled service whose digest is known. If a service has several releases, the
 * first with a known digest wins.
 */
export function runImages(releases: readonly ServiceRelease[]): RunImage[] {
  const images = new Map<string, RunImage>();
  for (const { name, template } of releases.map(({ service }) => service).filter(isActive)) {
    const { imageRef, imageDigest } = template;
    const digest = imageDigest || imageRef.split("@").at(1);
    if (digest && !images.has(name)) images.set(name, { service: name, imageRef, digest });
  }
  return [...images.values()];
}

/**
 * Returns whether a deployment should ask the registry for the current version of a service's image tag.
 * `policy` is the effective pull policy, or undefined if the service keeps its image.
 */
export function isPullDue(
  { pullRefreshSeconds }: Service,
  { policy, known, nowMs }: { policy?: string; known?: KnownVersion; nowMs: number },
): boolean {
  if (known?.isDue && policy !== undefined && policy !== "never") return true;
  if (policy !== "refresh") return policy === "always";
  // Use the absolute difference. If a wrong clock has dated the last pull in the future, the next one would
  // otherwise be postponed until then.
  return Math.abs(nowMs - Number(known?.pulledAtMs ?? 0)) >= pullRefreshSeconds * 1000;
}

/**
 * Returns the image digest to use for a service if the registry is not asked or does not answer. In order of
 * preference: a digest that was pulled but is not deployed yet, the digest that the services in `before` run
 * for this tag, or the last known digest. Returns "" if the first replica's node must resolve the tag.
 */
export function keptDigest(
  { name, template }: Pick<Service, "name" | "template">,
  { before, known }: { before: readonly Service[]; known?: KnownVersion },
): string {
  if (known?.isPending) return known.digest;
  const users = before.filter((each) => each.template.imageRef === template.imageRef);
  const earlier = users.find((each) => each.name === name) ?? users.at(0);
  return earlier?.template.imageDigest || (known?.digest ?? "");
}

/** Returns the version entry for an image tag that was just pulled. */
export function pulledVersion(
  { imageRef, digest }: { imageRef: string; digest: string },
  { nowMs, isPending }: { nowMs: number; isPending: boolean },
): KnownVersion {
  return { imageRef, digest, latestDigest: digest, pulledAtMs: BigInt(nowMs), isPending, isDue: false };
}

/**
 * An image tag is marked as `isPending` while its newly pulled digest is not deployed yet. Returns the
 * pending tags whose digest all services with that tag now use, with `isPending` cleared.
 */
export function takenVersions(known: readonly KnownVersion[], services: readonly Service[]): KnownVersion[] {
  return known.filter(({ imageRef, digest, isPending }) => {
    const users = services.filter(({ template }) => template.imageRef === imageRef);
    return isPending && users.length > 0 && users.every(({ template }) => template.imageDigest === digest);
  }).map((version) => ({ ...version, isPending: false }));
}

/**
 * Finds the image tags whose recorded digest differs from the one that the services run, because a rollout
 * failed or was rolled back. Returns corrected entries with the running digest. Skips tags that were pulled
 * but are not deployed yet.
 */
export function servingVersions(
  known: readonly KnownVersion[],
  services: readonly Service[],
): KnownVersion[] {
  return known.flatMap((version) => {
    const digests = services.flatMap(({ template }) =>
      template.imageRef === version.imageRef ? template.imageDigest || [] : []
    );
    const stays = version.isPending || digests.length === 0 || digests.includes(version.digest);
    return stays ? [] : { ...version, digest: digests[0] };
  });
}
