import { lookup } from "node:dns/promises";
import { isInNetwork } from "../lib/cidr.ts";
import { cannot } from "../lib/errors.ts";
import { isLoopback } from "../lib/hosts.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import { isPrivateAddress } from "../access/private_address.ts";
import { BUILT_REGISTRY, type Reference } from "./reference.ts";

/** A registry or one of its mirrors, as an endpoint of the `/v2/` API. */
export interface Endpoint {
  /** Base URL of the registry or mirror, without a trailing slash. */
  baseUrl: string;
  /** Host whose credentials are used: the registry named in the image reference, or the registry mirror. */
  credentialsHost: string;
  isMirror: boolean;
  /** Whether the next registry endpoint to try is this same host, but over plain HTTP instead of HTTPS. */
  hasPlainAlternative: boolean;
}

export interface EndpointOptions {
  /** Base URLs of mirrors by registry host; mirrors are tried before the registry. */
  mirrors: Readonly<Record<string, readonly string[]>>;
  /** Registries that may use plain HTTP or any certificate; see {@linkcode isListedAsInsecure}. */
  insecureRegistries: readonly string[];
}

/** Host of Docker Hub's registry API. */
const DOCKER_HUB_API = "registry-1.docker.io";

/**
 * Returns the endpoints for a reference in the order in which to try them: mirrors, the registry with HTTPS, and, if allowed, the
 * registry with plain HTTP. Throws `not-found` for an image that an application has built.
 */
export function endpointsOf(reference: Reference, options: EndpointOptions): Endpoint[] {
  if (reference.registry === BUILT_REGISTRY) {
    const reason = "no reachable node has this build; deploy its application again";
    throw cannot(`pull image "${reference.name}"`, "not-found", reason);
  }
  const mirrors = (options.mirrors[reference.registry] ?? []).map((mirror): Endpoint => {
    const url = parseMirror(mirror);
    requireAllowedScheme(url, options.insecureRegistries);
    return {
      baseUrl: url.href.replace(/\/+$/, ""),
      credentialsHost: url.host,
      isMirror: true,
      hasPlainAlternative: false,
    };
  });
  const host = reference.registry === "docker.io" ? DOCKER_HUB_API : reference.registry;
  const schemes = mayBePlain(host, options.insecureRegistries) ? ["https", "http"] : ["https"];
  const own = schemes.map((scheme): Endpoint => ({
    baseUrl: `${scheme}://${host}`,
    credentialsHost: reference.registry,
    isMirror: false,
    hasPlainAlternative: scheme === "https" && schemes.length > 1,
  }));
  return [...mirrors, ...own];
}

/**
 * Returns the URL below which an endpoint serves repositories, with a trailing slash. A mirror's URL may
 * already contain `/v2/` and a repository prefix, because pull-through caches such as Harbor and Amazon ECR
 * use one prefix per upstream registry.
 */
export function repositoriesUrl({ baseUrl }: Endpoint): string {
  return /^\/v2(?:\/|$)/.test(new URL(baseUrl).pathname) ? `${baseUrl}/` : `${baseUrl}/v2/`;
}

/** Throws `precondition` for a plain HTTP URL whose host is not allowed to use it. */
export function requireAllowedScheme(url: URL, insecureRegistries: readonly string[]): void {
  if (url.protocol === "https:") return;
  if (url.protocol === "http:" && mayBePlain(url.host, insecureRegistries)) return;
  const reason = "plain HTTP is for loopback and --insecure-registry hosts only";
  throw cannot(`reach registry "${url.host}"`, "precondition", reason);
}

/**
 * Checks a URL from a registry's response, such as a redirect, to prevent downgrades to plain HTTP and server-side request forgery
 * (SSRF). Throws `precondition` in these cases:
 *
 * - `from` uses HTTPS, but `to` does not.
 * - `to` uses plain HTTP, but its host is neither a loopback address nor listed in `insecureRegistries`.
 * - `to` is an address of this machine, unless `from` is one too or `insecureRegistries` lists the address.
 *
 * `what` is the verb phrase for the error, such as "redirects to".
 */
export function requireAllowedTarget(
  from: URL,
  to: URL,
  options: Pick<EndpointOptions, "insecureRegistries"> & { what: string },
): void {
  const { insecureRegistries, what } = options;
  const refuse = (reason: string) => {
    const why = `it ${what} ${to.protocol}//${to.host}, ${reason}`;
    throw cannot(`reach registry "${from.host}"`, "precondition", why);
  };
  if (from.protocol === "https:" && to.protocol !== "https:") refuse("which is not HTTPS");
  requireAllowedScheme(to, insecureRegistries);
  if (isLocalHost(to.hostname) && !isLocalHost(from.hostname) && !insecureRegistries.includes(to.host)) {
    refuse("which is this machine");
  }
}

/**
 * Throws `precondition` if a public server refers the client to a private address that `insecureRegistries`
 * does not list. Otherwise the operator of a registry could send requests into the nodes' networks. The
 * options are those of {@linkcode requireAllowedTarget}; tests replace `addressesOf`.
 */
export async function requirePublicTarget(
  from: URL,
  to: URL,
  { insecureRegistries, what, addressesOf = resolve }: Pick<EndpointOptions, "insecureRegistries"> & {
    what: string;
    addressesOf?: (hostname: string) => Promise<string[]>;
  },
): Promise<void> {
  if (to.hostname === from.hostname || insecureRegistries.includes(to.host)) return;
  const isPrivate = async ({ hostname }: URL) =>
    (await addressesOf(hostname.replace(/^\[|\]$/g, ""))).some(isPrivateAddress);
  if (!await isPrivate(to) || await isPrivate(from)) return;
  const reason = `it ${what} ${to.protocol}//${to.host}, which has a private address; ` +
    `${commandLine`--insecure-registry ${to.host}`} allows that`;
  throw cannot(`reach registry "${from.host}"`, "precondition", reason);
}

/**
 * Returns the IP addresses of a host, or none if the lookup fails. In that case, either only an HTTP proxy
 * can resolve the name, or the request will fail anyway.
 */
async function resolve(hostname: string): Promise<string[]> {
  return (await lookup(hostname, { all: true }).catch(() => [])).map(({ address }) => address);
}

/** Reports whether a host is a loopback, unspecified or link-local name or address. */
function isLocalHost(hostname: string): boolean {
  return /^(?:(?:.+\.)?localhost\.?|127\..+|0\.0\.0\.0|169\.254\..+)$/.test(hostname) ||
    /^\[(?:::1?|fe[89ab][0-9a-f]:.*|::ffff:(?:7f[0-9a-f]{2}|a9fe|0):.*)\]$/.test(hostname);
}

/**
 * Reports whether a `host[:port]` may be used without TLS: loopback names and addresses, and the configured
 * insecure registries.
 */
export function mayBePlain(host: string, insecureRegistries: readonly string[]): boolean {
  return isLoopback(nameOf(host)) || isListedAsInsecure(host, insecureRegistries);
}

/**
 * Reports whether a `host[:port]` is listed as such, by its name alone, or as an IP address in a listed network.
 * Names are not resolved, because a forged DNS response would then turn off verification.
 */
export function isListedAsInsecure(host: string, insecureRegistries: readonly string[]): boolean {
  const name = nameOf(host);
  return insecureRegistries.some((entry) => entry === host || entry === name || isInNetwork(name, entry));
}

function nameOf(host: string): string {
  return host.replace(/:\d+$/, "").replace(/^\[|\]$/g, "");
}

function parseMirror(text: string): URL {
  try {
    return new URL(/^https?:\/\//.test(text) ? text : `https://${text}`);
  } catch (cause) {
    throw cannot(`use registry mirror "${text}"`, "invalid", "it is not a URL", { cause });
  }
}
