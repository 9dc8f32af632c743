/** Compares Docker's images with those that ran in the cluster. */

import { ConnectError } from "@connectrpc/connect";
import { builtImage } from "../../../../agent/storage/images/built_images.ts";
import { AppService, type ServiceImage } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import type { Api } from "../../../client/mod.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { confirmDespiteYes } from "../../../output/confirmation.ts";
import { DockerEngine } from "./engine.ts";
import { isOfApplication, labelOf, serviceOf } from "./project.ts";

/**
 * Asks for confirmation if Docker may have run a different version of an image on the application's
 * bind-mounted data than the version that is about to be deployed.
 */
export async function confirmFormerVersions(deployment: Deployment): Promise<void> {
  const { project: { application }, known, options, api, io } = deployment;
  if (!known.folders?.hadRealPaths || options.fromDocker === false) return;
  const imageRefs = application.services.map(({ template }) => template.imageRef);
  const engine = DockerEngine.find(io)!;
  // Look up the images that `hypercore build` has left in Docker. They are about to be deployed, so they must
  // not trigger the warning that Docker has a different version.
  const builds = await engine.inspect(
    "image",
    application.services.map(({ name }) => builtImage(application.name, name)),
  );
  const acceptedIds = builds.map(({ Id }) => Id);
  const service = await serviceWithOtherVersion(application.name, { engine, api, imageRefs, acceptedIds });
  if (service === undefined) return;
  await confirmDespiteYes(
    formatLines([
      `! Docker has a different version of ${service} than the cluster last ran, and may have updated its data`,
    ]),
    {
      ...deployment,
      reason: "--yes does not confirm a change of image version",
      advice:
        "use Docker's version with \"docker compose create\" and --from-docker, or keep the cluster's with --no-from-docker",
    },
  );
}

interface VersionSearch {
  engine: DockerEngine;
  api: Api;
  /** If given, only services that use one of these images are compared. */
  imageRefs?: readonly string[];
  /** Ids of Docker images that are accepted even if they differ from the version that ran in the cluster. */
  acceptedIds?: readonly string[];
}

/**
 * Returns the name of a service whose container or image tag in Docker may be a different version than the
 * one that last ran in the cluster.
 */
export async function serviceWithOtherVersion(
  application: string,
  { engine, api, imageRefs, acceptedIds = [] }: VersionSearch,
): Promise<string | undefined> {
  const { images } = await api.client(AppService).listServiceImages({ application });
  const containers = (await engine.containers()).filter((each) =>
    isOfApplication(each, application) && labelOf(each, "oneoff") === "False"
  );
  const built = (await engine.builtImages()).filter((each) => isOfApplication(each, application));
  for (const image of images) {
    const { service, imageRef, digest } = image;
    if (imageRefs?.includes(imageRef) === false) continue;
    const own = containers.filter((each) => serviceOf(each) === service);
    const names = [imageRef, `${application}-${service}`, ...own.map(({ Config }) => Config.Image)];
    const tagged = [
      ...await engine.inspect("image", names),
      ...built.filter((each) => serviceOf(each) === service).slice(0, 1),
    ];
    const pulled = tagged.filter(({ RepoDigests }) => RepoDigests?.some((each) => each.endsWith(digest)));
    const others = [...tagged.map(({ Id }) => Id), ...own.map(({ Image }) => Image)]
      .filter((id) => !acceptedIds.includes(id) && !pulled.some(({ Id }) => Id === id));
    if (others.length === 0) continue;
    const variant = await variantOf(image, api);
    if (variant instanceof ConnectError || others.some((id) => !variant.ids.includes(id))) return service;
  }
}

/**
 * Returns the manifest digest of an image for this node's platform, and the ids that Docker may use for the
 * image. Returns the error if the node cannot resolve the image.
 */
export async function variantOf(
  { imageRef, digest }: ServiceImage,
  api: Api,
): Promise<{ manifestDigest: string; ids: string[] } | ConnectError> {
  try {
    const { manifestDigest, configDigest } = await api.client(ImageService)
      .resolveVariant({ imageRef, digest }, { timeoutMs: 0 });
    // Return every digest that Docker may use as this image's id. Its classic image store uses the config
    // digest, and its containerd store the digest of the index or manifest.
    return { manifestDigest, ids: [digest, manifestDigest, configDigest] };
  } catch (error) {
    return ConnectError.from(error);
  }
}
