/** Gives Docker the very images that ran in the cluster, so that no older version opens the data. The functions throw an Error with a reason. */

import { ConnectError } from "@connectrpc/connect";
import { parseImageName } from "../../../../agent/trust/policy/pattern.ts";
import { AppService, type ServiceImage } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { formatLines } from "../../../output/mod.ts";
import { serviceNameOf } from "../../../parse/values.ts";
import { hasBarrier, isBlocked } from "../docker/barrier.ts";
import { DockerEngine } from "../docker/engine.ts";
import { composeConfig } from "../docker/network_barrier.ts";
import { isOfApplication, labelOf, nameOf } from "../docker/project.ts";
import { type FoundDocker, localEngine } from "../from_docker/survey.ts";
import { variantOf } from "../docker/versions.ts";
import { insist } from "../../apps/deployment/question.ts";
import type { Leaving } from "./leaving.ts";

/** A name in Docker that must lead to another image: one that Docker has, or else a variant in the cluster. */
export type ReturnedImage = { name: string } & ({ id: string } | { manifestDigest: string });

/** Why Docker would not run the version of a service that the cluster ran, and the way out. */
interface Obstacle {
  reason: string;
  advice: string;
}

/** Returns what {@linkcode returnImages} must do. Asks, also with `--yes`, if a service may get another version. */
export async function planImages(leaving: Leaving): Promise<ReturnedImage[]> {
  const { project: { application }, known, api, io } = leaving;
  if (DockerEngine.find(io) === undefined) return [];
  const found = await localEngine(io);
  // An earlier run has returned them, and Docker may have been updated since.
  const hasLeft = !known.isDeployed && Object.keys(known.folders?.outdated ?? {}).length > 0;
  if (hasLeft && !await hasBarrier(application.name, io)) return [];
  const { images } = await api.client(AppService).listServiceImages({ application: application.name });
  const digests = new Map<string, string>();
  const returned: ReturnedImage[] = [];
  const obstacles: (Obstacle & { service: string })[] = [];
  const names = await namesInDocker(leaving).catch(({ message }) => {
    obstacles.push({
      service: application.name,
      reason: message,
      advice: 'fix the error that "docker compose config" reports',
    });
  });
  if (images.length === 0) {
    obstacles.push({
      service: application.name,
      reason: "the cluster does not know which images it ran",
      advice: 'first run "hypercore up"',
    });
  }
  for (const image of images) {
    const { service, imageRef, digest } = image;
    const declared = application.services.find(({ name }) => name === service)?.template?.imageRef;
    const name = names?.get(service);
    if (declared === undefined || name === undefined) continue;
    if (canonical(declared) !== canonical(imageRef)) {
      const reason = `it ran ${imageRef}, but the Compose files specify ${declared}`;
      obstacles.push({ service, reason, advice: "write the image that ran into the Compose file" });
    } else if (!digests.has(name)) {
      digests.set(name, digest);
      const outcome = await planImage(image, { ...leaving, ...found, name });
      if (outcome === undefined) continue;
      if ("reason" in outcome) obstacles.push({ ...outcome, service });
      else returned.push(outcome);
    } else if (digests.get(name) !== digest) {
      const reason = `another service ran another version of ${name}`;
      obstacles.push({
        service,
        reason,
        advice: "first deploy them with one version, or with different names",
      });
    }
  }
  if (obstacles.length > 0) await confirm(obstacles, leaving);
  return returned;
}

async function confirm(
  obstacles: readonly (Obstacle & { service: string })[],
  leaving: Leaving,
): Promise<void> {
  const lines = obstacles.map(({ service, reason }) =>
    `! Docker may open the data of ${service} with a different image version: ${reason}`
  );
  await insist(formatLines(lines), {
    ...leaving,
    reason: "--yes does not confirm a change of image version",
    advice: `${obstacles[0].advice}, or confirm in a terminal`,
  });
}

/** Makes Docker's names lead to these images. */
export async function returnImages(
  images: readonly ReturnedImage[],
  { api, io, signal }: Leaving & { signal: AbortSignal },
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

/** Returns undefined if `name` leads to the right image in Docker already. */
async function planImage(
  image: ServiceImage,
  { name, engine, docker, project, api }: Leaving & Omit<FoundDocker, "project"> & { name: string },
): Promise<ReturnedImage | Obstacle | undefined> {
  if (name.includes("@")) return undefined; // Compose pulls exactly that version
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

/** Returns the names under which Compose looks for images, by the names that the services have in the cluster. */
async function namesInDocker(leaving: Leaving): Promise<Map<string, string>> {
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
