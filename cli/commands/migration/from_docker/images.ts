/**
 * Gives migrated services exactly the images that they ran in Docker, so that a tag that has since moved
 * cannot upgrade a database by accident.
 */

import { ownerOfImage } from "../../../../agent/storage/images/built_images.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { type Api, apiError } from "../../../client/mod.ts";
import type { Interrupt } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import { pushImage, savedImage } from "../../images/send_images.ts";
import type { DockerContainer, DockerEngine, DockerImage } from "../../apps/docker_engine/engine.ts";
import { containersOf, type MigrationSource } from "./choices.ts";
import { nameOf, serviceOf } from "../../apps/docker_engine/project.ts";
import { parseImageName } from "../../../../runtime/image/reference.ts";

/** A Docker image to import into the cluster, and the services that use it. */
export interface TakenImage {
  /** The image's name in the cluster. */
  imageRef: string;
  image: DockerImage;
  services: Service[];
  /** Whether the Compose file builds the image. */
  isBuilt: boolean;
  /** `REPOSITORY@DIGEST`, if the image may be available from its registry. */
  version?: string;
  /** Whether the image's name now refers to a different image in Docker. */
  isReplaced: boolean;
}

/**
 * Finds the Docker images of the services. Omits services for which Docker has no image. `otherVersions` has
 * a message for each service that would get a different version than it ran in Docker.
 */
export async function findImages(
  { application, project }: MigrationSource,
  engine: DockerEngine,
): Promise<{ images: TakenImage[]; otherVersions: string[] }> {
  const taken = new Map<string, TakenImage>();
  const otherVersions: string[] = [];
  const built = await engine.builtImages(project.name);
  for (const service of application.services) {
    const { imageRef } = service.template;
    const reference = parseImageName(imageRef)!;
    const isBuilt = ownerOfImage(reference) !== undefined;
    const all = containersOf(service, project);
    const ran = all.filter(({ State }) => State.Running || !all.some((each) => each.State.Running));
    // Ignore Docker containers that run a different image than the Compose file now names, because the
    // Compose file takes precedence.
    const named = ran.filter(({ Config }) =>
      isBuilt || parseImageName(Config.Image)?.name === reference.name
    );
    const builder = reference.repository.split("/")[1];
    // List the names under which Docker may have the service's image. For a built image, include Compose's
    // default name PROJECT-SERVICE, because an image that was migrated back from the cluster cannot be found
    // by Compose's labels.
    const names = isBuilt
      ? [
        ...named.map(({ Config }) => Config.Image),
        ...built.filter((each) => serviceOf(each) === builder).map(({ Id }) => Id),
        `${project.name}-${builder}`,
      ]
      : [imageRef];
    const latest = (await engine.inspect("image", names)).at(0);
    const image = (await engine.inspect("image", named.map(({ Image }) => Image))).at(0) ?? latest;
    for (const container of service.isDisabled ? [] : ran) {
      if (image !== undefined && await hasImage(container, { image, engine })) continue;
      const reason = !named.includes(container)
        ? `it ran ${container.Config.Image}, but the Compose files specify ${imageRef}`
        : ran.some(({ Image }) => Image === image?.Id)
        ? "its containers have different images"
        : `Docker no longer has the image of ${nameOf(container)}`;
      otherVersions.push(`${service.name} may run a different version than it ran in Docker: ${reason}`);
      break;
    }
    if (image === undefined) continue;
    const version = reference.digest !== undefined
      ? imageRef
      : isBuilt || service.pullPolicy === "never"
      ? undefined
      : image.RepoDigests?.find((each) => repositoryOf(each) === repositoryOf(imageRef));
    const key = `${reference.name} ${image.Id}`;
    taken.set(key, {
      imageRef,
      image,
      version,
      isBuilt,
      isReplaced: latest !== undefined && latest.Id !== image.Id,
      services: [...taken.get(key)?.services ?? [], service],
    });
  }
  // An image name can refer to a newer image in Docker than the one that a container runs. Push such older
  // images first, because in the cluster the name refers to the image that was pushed last.
  const images = [...taken.values()].sort((a, b) => Number(b.isReplaced) - Number(a.isReplaced));
  return { images, otherVersions };
}

/**
 * Whether a container was created from an image. Comparing ids is not enough: with the containerd image
 * store, even an unchanged build gets a new id, because the id includes an attestation with the build time.
 */
async function hasImage(
  { Image, ImageManifestDescriptor: manifest }: DockerContainer,
  { image, engine }: { image: DockerImage; engine: DockerEngine },
): Promise<boolean> {
  if (Image === image.Id) return true;
  if (manifest?.platform === undefined) return false;
  const { os, architecture, variant } = manifest.platform;
  return await engine.manifestOf(image.Id, [os, architecture, variant].filter(Boolean).join("/")) ===
    manifest.digest;
}

/** Returns, by service name, the registry digests of the images that Docker pulled by tag. */
export function pulledDigests(images: readonly TakenImage[]): Record<string, string> {
  return Object.fromEntries(
    images.flatMap(({ imageRef, version = imageRef, services }) =>
      version === imageRef ? [] : services.map(({ name }) => [name, parseImageName(version)!.digest!])
    ),
  );
}

/**
 * Imports a Docker image into the cluster, and returns its name there. Prefers pulling from the registry,
 * because a pushed image shadows the registry's image of that name for all applications. After a push,
 * updates `digests` and the services' templates. Throws CommandError.
 */
export async function takeImage(
  { imageRef, image, services, version, isBuilt, isReplaced }: TakenImage,
  { digests, ...options }: { digests: Record<string, string>; api: Api; interrupt: Interrupt; io: Io },
): Promise<string> {
  const { api, interrupt, io } = options;
  const { signal } = interrupt;
  if (version !== undefined) {
    await io.err(formatLines([`pulling ${version}`]));
    // Check that the registry really has this image. Its digest does not prove that, because with Docker's
    // containerd image store a local build has a digest too. Without the check, the pull would succeed if a
    // node still had the image from an earlier attempt.
    const request = { imageRef: version, requiresRegistry: version !== imageRef };
    try {
      await Array.fromAsync(api.client(ImageService).pull(request, interrupt.callOptions));
      return parseImageName(version)!.name;
    } catch (error) {
      const action = `Cannot pull "${version}"`;
      if (signal.aborted || version === imageRef) api.failure(action, interrupt)(error);
      await io.err(formatLines([`note: ${apiError(action, api, error).message}`]));
    }
  }
  await io.err(formatLines([`copying the image ${imageRef} from Docker`]));
  const [pushed] = await pushImage(imageRef, { ...options, archive: savedImage(image.Id, signal) });
  for (const { name, template } of services) {
    delete digests[name];
    if (isBuilt) template.imageDigest = pushed.digest;
    else if (isReplaced) digests[name] = pushed.digest; // Pin the service to the digest of the image that was just copied from Docker, because another service may later push a newer image under the same name.
  }
  return pushed.name;
}

function repositoryOf(name: string): string {
  const { registry, repository } = parseImageName(name) ?? {};
  return `${registry}/${repository}`;
}
