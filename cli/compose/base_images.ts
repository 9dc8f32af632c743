import type { ReadService } from "./dependencies.ts";
import { readDockerfiles } from "./build.ts";
import type { AccessCollector } from "./external_access.ts";
import type { ImageBuild } from "./types.ts";
import { entryOf, textOf } from "./value.ts";
import { parseImageName } from "../../runtime/image/reference.ts";

/** Captures the parts of a Dockerfile that may name an image: the values of FROM, ARG and `--from`. */
const BASE = /(?:^[ \t]*FROM\s+(?:--\S+\s+)*|^[ \t]*ARG\s+\w+=|--from=)(\S+)/gim;

/**
 * Sorts the builds so that base images come first. A base image is a service's `image` that another build's
 * Dockerfile uses.
 *
 * Only base images are tagged with their `image` name, because the tag replaces a local image and so needs
 * the user's consent. Without the tag, the dependent build would use an outdated image, or pull an unrelated
 * one from a registry.
 */
export function withBaseTags(
  builds: readonly ImageBuild[],
  { services, reaches }: { services: readonly ReadService[]; reaches: AccessCollector },
): ImageBuild[] {
  const tagged = builds.map((build) => {
    const { section } = services.find(({ service }) => service.template.imageRef === build.image)!;
    const image = entryOf(section, "image");
    if (image === undefined) return build;
    const isOwn = (text: string) => parseImageName(text)?.name === parseImageName(textOf(image))?.name;
    if (!builds.some((other) => other !== build && basesOf(other).some(isOwn))) return build;
    reaches.add("build", `--tag ${textOf(image)}`, image.path);
    return { ...build, arguments: ["--tag", textOf(image), ...build.arguments] };
  });
  return tagged.toSorted((a, b) => Number(builds.includes(a)) - Number(builds.includes(b)));
}

function basesOf(build: ImageBuild): string[] {
  const words = build.arguments;
  const valuesOf = (flag: string) => words.filter((_, index) => words[index - 1] === flag);
  const text = readDockerfiles(build).join("\n");
  return [
    ...Array.from(text.matchAll(BASE), ([, name]) => name),
    ...valuesOf("--build-arg").flatMap((entry) => entry.split("=").slice(1)),
  ];
}
