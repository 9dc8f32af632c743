import { cannot } from "../lib/errors.ts";

/**
 * Maximum length of an image reference, including tag and digest, in characters. The specification limits only the name, to 255
 * characters.
 */
export const MAX_REFERENCE_LENGTH = 512;
const MAX_NAME_LENGTH = 255;

/**
 * Placeholder registry host in the names of the images that are built for applications. This host is never
 * contacted, because these images exist only on nodes.
 */
export const BUILT_REGISTRY = "hypercore.internal";

/** A parsed image reference. */
export interface Reference {
  /** Registry `host[:port]` as written; `docker.io` if the reference has none. */
  registry: string;
  /** Path of the image in the registry, such as `library/nginx`. */
  repository: string;
  tag?: string;
  digest?: string;
  /**
   * Canonical form, such as `docker.io/library/nginx:latest` or `docker.io/library/nginx@sha256:…`. containerd stores the image
   * under this name.
   */
  name: string;
}

const HOST =
  /^(?:(?:[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?)(?:\.[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?)*|\[[0-9a-fA-F:]+\])(?::([0-9]{1,5}))?$/;
const COMPONENT = /^[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*$/;
const TAG = /^[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}$/;
const DIGEST = /^sha256:[0-9a-f]{64}$/;

/**
 * Parses an image reference according to the grammar of the OCI distribution spec and Docker's short names: the default registry
 * is `docker.io`, where a single path component gets the prefix `library/`, and the default tag is `latest`.
 *
 * Throws `invalid` with the reference and the reason.
 *
 * @example
 * ```ts
 * import { parseReference } from "./reference.ts";
 * console.assert(parseReference("nginx").name === "docker.io/library/nginx:latest");
 * ```
 */
export function parseReference(text: string): Reference {
  const refuse = (reason: string): never => {
    throw cannot(`use image ${JSON.stringify(text.slice(0, MAX_NAME_LENGTH))}`, "invalid", reason);
  };
  if (text === "") refuse("the reference is empty");
  if (text.length > MAX_REFERENCE_LENGTH) {
    refuse(`the reference is longer than ${MAX_REFERENCE_LENGTH} characters`);
  }
  if (/^[a-z][a-z0-9+.-]*:\/\//i.test(text)) refuse("the reference must not have a scheme such as https://");

  let rest = text;
  let digest: string | undefined;
  const at = rest.indexOf("@");
  if (at >= 0) {
    digest = rest.slice(at + 1);
    rest = rest.slice(0, at);
    if (!DIGEST.test(digest)) refuse("the digest is not sha256: and 64 lower-case hex digits");
  }
  let tag: string | undefined;
  const colon = rest.lastIndexOf(":");
  if (colon > rest.lastIndexOf("/")) {
    tag = rest.slice(colon + 1);
    rest = rest.slice(0, colon);
    if (!TAG.test(tag)) {
      refuse(`the tag ${JSON.stringify(tag)} is not 1 to 128 letters, digits, "_", "." or "-"`);
    }
  }
  const slash = rest.indexOf("/");
  const first = slash < 0 ? "" : rest.slice(0, slash);
  const hasRegistry = first !== "" && (/[.:A-Z[]/.test(first) || first === "localhost");
  let registry = hasRegistry ? first : "docker.io";
  if (registry === "index.docker.io") registry = "docker.io";
  let repository = hasRegistry ? rest.slice(slash + 1) : rest;
  const host = HOST.exec(registry);
  if (host === null || (host[1] !== undefined && (Number(host[1]) < 1 || Number(host[1]) > 65535))) {
    refuse(`${JSON.stringify(registry)} is not a registry host`);
  }
  if (repository === "") refuse("the repository is missing");
  for (const component of repository.split("/")) {
    if (COMPONENT.test(component)) continue;
    refuse(
      component === ""
        ? "the repository has an empty path component"
        : `the repository's ${
          JSON.stringify(component)
        } may hold lower-case letters and digits with ".", "_", "__" or "-" between`,
    );
  }
  if (registry === "docker.io" && !repository.includes("/")) repository = `library/${repository}`;
  if (registry.length + 1 + repository.length > MAX_NAME_LENGTH) {
    refuse(`the name is longer than ${MAX_NAME_LENGTH} characters`);
  }
  if (tag === undefined && digest === undefined) tag = "latest";
  const name = `${registry}/${repository}${tag === undefined ? "" : `:${tag}`}${
    digest === undefined ? "" : `@${digest}`
  }`;
  return { registry, repository, tag, digest, name };
}

/** Returns the name of an image without tag and digest, such as `docker.io/library/nginx`. */
export function repositoryOf({ registry, repository }: Reference): string {
  return `${registry}/${repository}`;
}

/**
 * Reports whether a canonical image name belongs to a repository, as {@linkcode repositoryOf} returns it.
 * Does not throw for a malformed name.
 */
export function isInRepository(name: string, repository: string): boolean {
  return name.startsWith(`${repository}:`) || name.startsWith(`${repository}@`);
}

/**
 * Returns the host of a registry, as in {@linkcode Reference.registry}. `text` is a host or a URL; empty means Docker Hub
 * (`docker.io`). Throws `invalid`.
 */
export function parseRegistry(text: string): string {
  const host = text.replace(/^https?:\/\//, "").replace(/\/(?:v[12]\/?)?$/, "") || "docker.io";
  try {
    const { registry, repository } = parseReference(`${host}/any/image`);
    if (repository === "any/image") return registry;
  } catch {
    // Discard the parser's error, which is worded for image references. The error thrown below is worded for
    // registries.
  }
  const reason = "it is not a host such as ghcr.io or localhost:5000";
  throw cannot(`use registry ${JSON.stringify(text.slice(0, MAX_NAME_LENGTH))}`, "invalid", reason);
}

/**
 * Reports whether a reference names an image that exists only in the cluster and in no registry: an image
 * that was built for a service, or one that packages local files which a Compose file mounts.
 */
export function isBuilt(reference: string): boolean {
  return reference.startsWith(`${BUILT_REGISTRY}/`);
}

/** Parses an image reference. Returns undefined if it is invalid. */
export function parseImageName(text: string): Reference | undefined {
  try {
    return parseReference(text);
  } catch {
    return undefined;
  }
}
