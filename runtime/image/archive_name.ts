import { RuntimeError } from "../lib/errors.ts";
import type { Descriptor } from "./manifest.ts";
import { parseReference } from "./reference.ts";

/** Name of an image as recorded in its archive. */
export interface ArchivedName {
  /** Complete image references, such as `docker.io/library/nginx:1`. */
  references: readonly string[];
  /** The tag, if the archive contains no complete reference. */
  tag?: string;
}

/** Returns the image name in an entry of an OCI layout's `index.json`; undefined if the entry has none. */
export function archivedName({ annotations = {} }: Descriptor): ArchivedName | undefined {
  const reference = annotations["io.containerd.image.name"];
  if (reference) return { references: [reference] };
  const name = annotations["org.opencontainers.image.ref.name"];
  if (!name) return undefined;
  // podman and buildah write references to this annotation; skopeo, umoci and BuildKit write tags.
  return /[:/]/.test(name) ? { references: [name] } : { references: [], tag: name };
}

/**
 * Returns the canonical names of each image in an archive. By default, these are the names in the archive. `given` is a name from
 * the user that replaces them. If it has no tag, it replaces only the repository, and the images keep their tags. If it has a tag or
 * digest, the archive must contain only one image. Throws `invalid` if an image has no name, or if two images would get the same name.
 */
export function imageNames(images: readonly ArchivedName[], given: string | undefined): string[][] {
  if (given === undefined) {
    return images.map(({ references, tag }) => {
      if (references.length > 0) return references.map((reference) => parseReference(reference).name);
      throw refusal(`its image has only the tag "${tag}"; give a name by --name REPOSITORY`);
    });
  }
  const wanted = parseReference(given);
  const hasTag = given.lastIndexOf(":") > given.lastIndexOf("/");
  if (hasTag && images.length > 1) {
    throw refusal(`it holds ${images.length} images; give a name without a tag, and they keep theirs`);
  }
  const names = images.map(({ references, tag }) => {
    const own = tag ?? (references.length > 0 ? parseReference(references[0]).tag : undefined);
    return hasTag || own === undefined ? wanted.name : parseReference(`${given}:${own}`).name;
  });
  const twice = names.find((name, i) => names.indexOf(name) !== i);
  if (twice !== undefined) throw refusal(`several of its images would be called "${twice}"`);
  return names.map((name) => [name]);
}

function refusal(reason: string): RuntimeError {
  return new RuntimeError("invalid", `Cannot load the image archive: ${reason}`);
}
