/**
 * Gives Docker exactly the images that ran in the cluster, so that an older version never opens the data. The
 * functions throw an Error on failure.
 */

import { ConnectError } from "@connectrpc/connect";
import { AppService, type ServiceImage } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { formatLines } from "../../../output/mod.ts";
import { serviceNameOf } from "../../../parse/values.ts";
import { hasDockerBlock, isBlocked } from "../../apps/docker_engine/docker_block.ts";
import { DockerEngine } from "../../apps/docker_engine/engine.ts";
import { composeConfig } from "../../apps/docker_engine/network_block.ts";
import { isOfApplication, labelOf, nameOf } from "../../apps/docker_engine/project.ts";
import { type FoundDocker, localEngine } from "../from_docker/survey.ts";
import { variantOf } from "../../apps/docker_engine/versions.ts";
import { confirmDespiteYes } from "../../../output/confirmation.ts";
import type { ReturningProject } from "./returning_project.ts";
import { parseImageName } from "../../../../runtime/image/reference.ts";

/**
 * An image name in Docker that must be pointed at a different image: either one that Docker has (`id`), or
 * one to load from the cluster (`manifestDigest`).
 */
export type ReturnedImage = { name: string } & ({ id: string } | { manifestDigest: string });

/** Why Docker would run a different version of a service than the cluster did, and the remedy. */
interface Blocker {
  reason: string;
  advice: string;
}

/**
 * Returns the images that {@linkcode returnImages} must tag or load. Asks for confirmation, even with
 * `--yes`, if a service may get a different version.
 */
export async function planImages(leaving: ReturningProject): Promise<ReturnedImage[]> {
  const { project: { application }, known, api, io } = leaving;
  if (DockerEngine.find(io) === undefined) return [];
  const found = await localEngine(io);
  // Do not touch Docker's images if an earlier `down --to-docker` has already completed the migration back to
  // Docker, because the user may have updated the images since.
  const hasLeft = !known.isDeployed && Object.keys(known.folders?.outdated ?? {}).length > 0;
  if (hasLeft && !await hasDockerBlock(application.name, io)) return [];
  const { images } = await api.client(AppService).listServiceImages({ application: application.name });
  const digests = new Map<string, string>();
  const returned: ReturnedImage[] = [];
  const blockers: (Blocker & { service: string })[] = [];
  const names = await namesInDocker(leaving).catch(({ message }) => {
    blockers.push({
      service: application.name,
      reason: message,
      advice: 'fix the error that "docker compose config" reports',
    });
  });
  if (images.length === 0) {
    blockers.push({
      service: application.name,
      reason: "the cluster does not know which images it ran",
      advice: 'first run "hypercore up"',
    });
  }
  for (const image of images) {
    const { service, imageRef, digest } = image;
    const declared = application.services.find(({ name }) => name === service)?.template.imageRef;
    const name = names?.get(service);
    if (declared === undefined || name === undefined) continue;
    if (canonical(declared) !== canonical(imageRef)) {
      const reason = `it ran ${imageRef}, but the Compose files specify ${declared}`;
      blockers.push({ service, reason, advice: "write the image that ran into the Compose file" });
    } else if (!digests.has(name)) {
      digests.set(name, digest);
      const outcome = await planImage(image, { ...leaving, ...found, name });
      if (outcome === undefined) continue;
      if ("reason" in outcome) blockers.push({ ...outcome, service });
      else returned.push(outcome);
    } else if (digests.get(name) !== digest) {
      const reason = `another service ran another version of ${name}`;
      blockers.push({
        service,
        reason,
        advice: "first deploy them with one version, or with different names",
      });
    }
  }
  if (blockers.length > 0) await confirm(blockers, leaving);
  return returned;
}

async function confirm(
  blockers: readonly (Blocker & { service: string })[],
  leaving: ReturningProject,
): Promise<void> {
  const lines = blockers.map(({ service, reason }) =>
    `! Docker may open the data of ${service} with a different image version: ${reason}`
  );
  await confirmDespiteYes(formatLines(lines), {
    ...leaving,
    reason: "--yes does not confirm a change of image version",
    advice: `${blockers[0].advice}, or confirm in a terminal`,
  });
}

/** Tags or loads images in Docker, so that each name refers to the version that ran in the cluster. */
export async function returnImages(
  images: readonly ReturnedImage[],
  { api, io, signal }: ReturningProject & { signal: AbortSignal },
): Promise<void> {
  const engine = DockerEngine.find(io)!;
  async function* archiveOf(request: { name: string; manifestDigest: string }) {
    for await (const { data } of api.client(ImageService).save(request, { signal, timeoutMs: 0 })) yield data;
  }
  for (const image of images) {
    await io.err(formatLines([`loading into Docker the version of ${image.name} that ran in the cluster`]));
    if ("id" in image) await engine.change(["tag", image.id, image.name]);
    else await engine.load(archiveOf(image));
  }
}

/**
 * Plans how Docker gets one service's image. Returns undefined if `name` already refers to the right image in
 * Docker.
 */
async function planImage(
  image: ServiceImage,
  { name, engine, docker, project, api }: ReturningProject & Omit<FoundDocker, "project"> & { name: string },
): Promise<ReturnedImage | Blocker | undefined> {
  if (name.includes("@")) return undefined; // An image reference with a digest needs no action, because Docker Compose pulls exactly that version.
  const present = (await engine.inspect("image", [name])).at(0);
  if (present?.RepoDigests?.some((each) => each.endsWith(image.digest))) return undefined;
  const variant = await variantOf(image, api);
  if (variant instanceof ConnectError) {
    return { reason: variant.rawMessage, advice: "first deploy a version that this node can pull" };
  }
  const { ids } = variant;
  if (present !== undefined && ids.includes(present.Id)) return undefined;
  const sharer = docker.containers.find((each) =>
    canonical(each.Config.Image) === name && !ids.includes(each.Image) && !isBlocked(each) &&
    labelOf(each, "oneoff") === "False" && !isOfApplication(each, project.application.name)
  );
  if (sharer !== undefined) {
    return {
      reason: `${name} is a different image in Docker, which Docker's container ${
        nameOf(sharer)
      } still needs`,
      advice: "first update both projects to one version, or deploy this one with another tag",
    };
  }
  const kept = (await engine.inspect("image", ids)).at(0);
  return kept === undefined ? { name, manifestDigest: variant.manifestDigest } : { name, id: kept.Id };
}

/** Returns the image name that Compose uses for each service, by the service's name in the cluster. */
async function namesInDocker(leaving: ReturningProject): Promise<Map<string, string>> {
  const { name, services } = await composeConfig(leaving);
  return new Map(
    Object.entries(services).map((
      [key, { image }],
    ) => [serviceNameOf(key), canonical(image ?? `${name}-${key}`)]),
  );
}

function canonical(image: string): string {
  return parseImageName(image)?.name ?? image;
}
