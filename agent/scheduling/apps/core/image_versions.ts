/** Which version of an image tag a service runs. See docs/explanations/applications.md. */

import type {
  ImageVersion,
  Service,
  ServiceImage,
  ServiceRelease,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";

/** What an application knows about one tag. */
export type KnownVersion = Omit<ImageVersion, "$typeName">;

/** The version of its image that a service has. */
export type RunImage = Omit<ServiceImage, "$typeName">;

/** Returns the image of each enabled service whose version is known. Of several releases of a service, the first such one counts. */
export function runImages(releases: readonly ServiceRelease[]): RunImage[] {
  const images = new Map<string, RunImage>();
  for (const { name, template, isDisabled } of releases.map(({ service }) => service!)) {
    const { imageRef, imageDigest } = template!;
    const digest = imageDigest || imageRef.split("@").at(1);
    if (digest && !isDisabled && !images.has(name)) images.set(name, { service: name, imageRef, digest });
  }
  return [...images.values()];
}

/** Reports whether a deployment asks the registry about a service's tag. `policy` is the one that applies; undefined if its image stays. */
export function isPullDue(
  { pullRefreshSeconds }: Service,
  { policy, known, nowMs }: { policy?: string; known?: KnownVersion; nowMs: number },
): boolean {
  if (known?.isDue && policy !== undefined && policy !== "never") return true;
  if (policy !== "refresh") return policy === "always";
  // A time in the future comes from a clock that was ahead.
  return Math.abs(nowMs - Number(known?.pulledAtMs ?? 0)) >= pullRefreshSeconds * 1000;
}

/**
 * Returns the digest of a service without an answer of the registry: that of a pending pull, that with which the tag runs in the
 * services `before`, or the last known one. Empty if the first replica's node must resolve the tag.
 */
export function keptDigest(
  { name, template }: Service,
  { before, known }: { before: readonly Service[]; known?: KnownVersion },
): string {
  if (known?.isPending) return known.digest;
  const users = before.filter((each) => each.template!.imageRef === template!.imageRef);
  const earlier = users.find((each) => each.name === name) ?? users.at(0);
  return earlier?.template?.imageDigest || (known?.digest ?? "");
}

/** Returns the entry of a tag that was pulled just now. */
export function pulledVersion(
  { imageRef, digest }: { imageRef: string; digest: string },
  { nowMs, isPending }: { nowMs: number; isPending: boolean },
): KnownVersion {
  return { imageRef, digest, latestDigest: digest, pulledAtMs: BigInt(nowMs), isPending, isDue: false };
}

/** Returns the pending pulls that all services with their tag have taken, as no longer pending. */
export function takenVersions(known: readonly KnownVersion[], services: readonly Service[]): KnownVersion[] {
  return known.filter(({ imageRef, digest, isPending }) => {
    const users = services.filter(({ template }) => template!.imageRef === imageRef);
    return isPending && users.length > 0 && users.every(({ template }) => template!.imageDigest === digest);
  }).map((version) => ({ ...version, isPending: false }));
}

/** Returns the entries whose version was rolled back or has failed, with the one that the services run. Pending pulls stay. */
export function servingVersions(
  known: readonly KnownVersion[],
  services: readonly Service[],
): KnownVersion[] {
  return known.flatMap((version) => {
    const digests = services.flatMap(({ template }) =>
      template!.imageRef === version.imageRef ? template!.imageDigest || [] : []
    );
    const stays = version.isPending || digests.length === 0 || digests.includes(version.digest);
    return stays ? [] : { ...version, digest: digests[0] };
  });
}
