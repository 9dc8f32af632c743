import { RE2JS } from "re2js";
import { type Reference, repositoryOf } from "../../../runtime/image/reference.ts";

/** Compiled pattern: reports whether a text matches. */
export type Match = (text: string) => boolean;

/** Compiles a pattern in which `*` matches any text, including none. */
export function glob(pattern: string): Match {
  if (!pattern.includes("*")) return (text) => text === pattern;
  const [first, ...rest] = pattern.split(/\*+/);
  const last = rest.pop()!;
  const least = first.length + last.length;
  if (rest.length === 0) {
    return (text) => text.length >= least && text.startsWith(first) && text.endsWith(last);
  }
  return (text) => {
    if (text.length < least || !text.startsWith(first) || !text.endsWith(last)) return false;
    // Find the literal pieces between the wildcards in order. Taking the leftmost match of each is always
    // safe, because it leaves the most text for the remaining pieces.
    let at = first.length;
    for (const piece of rest) {
      const found = text.indexOf(piece, at);
      if (found < 0) return false;
      at = found + piece.length;
    }
    return at <= text.length - last.length;
  };
}

/** Compiles a pattern in which `*` matches any text without `/`, and `**` any text. */
export function pathGlob(pattern: string): Match {
  if (!pattern.includes("*")) return (text) => text === pattern;
  const source = pattern.split(/(\*+)/)
    .map((part) => part[0] !== "*" ? RE2JS.quote(part) : part.length > 1 ? ".*" : "[^/]*").join("");
  // A backtracking regular expression could take exponential time.
  const expression = RE2JS.compile(source, RE2JS.DOTALL);
  return (text) => expression.matches(text);
}

/** Combines patterns with a logical or. */
export function anyOf(matches: readonly Match[]): Match {
  if (matches.length === 1) return matches[0];
  return (text) => matches.some((match) => match(text));
}

/** Alternative host names of Docker Hub, besides `docker.io`. */
const DOCKER_HUB = ["index.docker.io", "registry-1.docker.io", "registry.hub.docker.com"];

/** Options of image patterns. */
export interface PatternOptions {
  /**
   * Whether to also match other spellings of the registry, such as `Registry.example:443`. Set this for rules
   * that restrict the matched images, so that a different spelling cannot evade the rule.
   */
  anySpelling?: boolean;
}

/**
 * Compiles an image pattern of the form `[registry/]repository[:tag][@digest]`. `*` matches within a path segment, `**` across
 * segments.
 *
 * - Without a registry, the default registry applies, as in an image reference.
 * - `repository` and `repository:*` match every tag and digest.
 * - `repository:tag` matches only references without a digest, because a digest overrides the tag.
 */
export function imagePattern(pattern: string, options: PatternOptions = {}): (image: Reference) => boolean {
  const [named, digest] = split(pattern, pattern.indexOf("@"));
  const colon = named.lastIndexOf(":");
  const [path, tag] = split(named, colon > named.lastIndexOf("/") ? colon : -1);
  const matchRepository = repositoryPattern(path, options);
  const matchTag: Match | undefined = tag === undefined ? undefined : glob(tag);
  const matchDigest: Match | undefined = digest === undefined ? undefined : glob(digest);
  return (image) => {
    if (!matchRepository(image)) return false;
    if (matchDigest !== undefined && (image.digest === undefined || !matchDigest(image.digest))) return false;
    if (matchTag === undefined || tag === "*") return true;
    if (matchDigest === undefined && image.digest !== undefined) return false;
    return image.tag !== undefined && matchTag(image.tag);
  };
}

/** Compiles a repository pattern, which matches any tag and digest. */
export function repositoryPattern(
  pattern: string,
  { anySpelling }: PatternOptions = {},
): (image: Reference) => boolean {
  const path = canonicalPath(pattern);
  const matchPath = pathGlob(path);
  const matchUsual = anySpelling ? pathGlob(withUsualRegistry(path)) : undefined;
  return (image) =>
    matchPath(repositoryOf(image)) || matchUsual?.(withUsualRegistry(repositoryOf(image))) === true;
}

/**
 * Normalizes the registry in `REGISTRY/REPOSITORY`: lower case, without the default HTTPS port, and with
 * Docker Hub as `docker.io`.
 */
function withUsualRegistry(path: string): string {
  return path.replace(/^[^/]+/, (registry) => {
    const host = registry.toLowerCase().replace(/:0+(?=[0-9]+$)/, ":").replace(/:443$/, "");
    return DOCKER_HUB.includes(host) ? "docker.io" : host;
  });
}

function split(text: string, at: number): [string, string | undefined] {
  return at < 0 ? [text, undefined] : [text.slice(0, at), text.slice(at + 1)];
}

/**
 * Converts a path to the form of parsed references, by the rules of `parseReference`: adds the default registry, and `library/` for
 * official images. A path that starts with `**` stays unchanged, because it matches any registry.
 */
function canonicalPath(path: string): string {
  if (path.startsWith("**")) return path;
  const slash = path.indexOf("/");
  const first = path.slice(0, Math.max(slash, 0));
  const hasRegistry = /[.:A-Z[]/.test(first) || first === "localhost";
  const registry = hasRegistry && first !== "index.docker.io" ? first : "docker.io";
  const repository = hasRegistry ? path.slice(slash + 1) : path;
  const isOfficial = registry === "docker.io" && !repository.includes("/") && !repository.startsWith("**");
  return `${registry}/${isOfficial ? "library/" : ""}${repository}`;
}
