/** Gives services the very images that ran in Docker, so that a tag that has moved since does not update a database. */

import { ownerOfImage } from "../../../../agent/storage/images/built_images.ts";
import { parseImageName } from "../../../../agent/trust/policy/pattern.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { type Api, apiError } from "../../../client/mod.ts";
import type { Interrupt } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import { pushImage, savedImage } from "../../images/send_images.ts";
import type { DockerEngine, DockerImage } from "./engine.ts";
import { containersOf, type Move } from "./choices.ts";
import { serviceOf } from "./project.ts";

/** An image of Docker, and the services that get it. */
export interface TakenImage {
  /** Its name in the cluster. */
  imageRef: string;
  image: DockerImage;
  services: Service[];
  /** Whether the Compose file builds it. */
  isBuilt: boolean;
  /** `REPOSITORY@DIGEST` if its registry may have it. */
  version?: string;
}

/** Returns Docker's images of the services. Omits the services of which Docker has none. */
export async function findImages(
  { application, project }: Move,
  engine: DockerEngine,
): Promise<TakenImage[]> {
  const taken = new Map<string, TakenImage>();
  const built = await engine.builtImages(project.name);
  for (const service of application.services) {
    const { imageRef } = service.template!;
    const reference = parseImageName(imageRef)!;
    const isBuilt = ownerOfImage(reference) !== undefined;
    // If the Compose file names another image by now, that counts.
    const ran = containersOf(service, project).filter(({ Config }) =>
      isBuilt || parseImageName(Config.Image)?.name === reference.name
    );
    const names = isBuilt
      ? built.filter((each) => serviceOf(each) === reference.repository.split("/")[1]).map(({ Id }) => Id)
      : [imageRef];
    const [image] = await engine.inspect("image", [...ran.map(({ Image }) => Image), ...names]);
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
      services: [...taken.get(key)?.services ?? [], service],
    });
  }
  return [...taken.values()];
}

/** Returns the digests of the tags that registries have given Docker, by service name. */
export function pulledDigests(images: readonly TakenImage[]): Record<string, string> {
  return Object.fromEntries(
    images.flatMap(({ imageRef, version = imageRef, services }) =>
      version === imageRef ? [] : services.map(({ name }) => [name, parseImageName(version)!.digest!])
    ),
  );
}

/**
 * Brings an image to the agent, and returns its name there. The registry is preferred, because the name of a pushed image leads to it for
 * all applications, and no longer to the registry. For a pushed image, corrects `digests` and its services. Throws CommandError.
 */
export async function takeImage(
  { imageRef, image, services, version, isBuilt }: TakenImage,
  { digests, ...options }: { digests: Record<string, string>; api: Api; interrupt: Interrupt; io: Io },
): Promise<string> {
  const { api, interrupt, io } = options;
  const { signal } = interrupt;
  if (version !== undefined) {
    await io.err(formatLines([`pulling ${version}`]));
    // Docker's containerd image store gives local builds a digest too, which nodes may still have from an earlier attempt.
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
    if (isBuilt) template!.imageDigest = pushed.digest;
  }
  return pushed.name;
}

function repositoryOf(name: string): string {
  const { registry, repository } = parseImageName(name) ?? {};
  return `${registry}/${repository}`;
}
