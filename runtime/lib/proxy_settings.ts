import { RuntimeError } from "./errors.ts";

/** The variables that name proxies, and the hosts that need none, in both cases. */
export const PROXY_VARIABLES = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"]
  .flatMap((name) => [name, name.toLowerCase()]);
/** Variables with a file and with directories, separated by colons, that replace the machine's certificate authorities. */
const AUTHORITY_VARIABLES = ["SSL_CERT_FILE", "SSL_CERT_DIR"];
const SCHEMES = ["http:", "https:", "socks5:", "socks5h:"];
/** Hosts that are always reached without a proxy, as in Docker. */
const LOOPBACK = ["localhost", "127.0.0.0/8", "::1"];

type Environment = Readonly<Record<string, string | undefined>>;

/**
 * The proxies through which a machine reaches the outside. Programs disagree about the variables: apt reads only the lower-case ones,
 * restic ignores ALL_PROXY, and Deno prefers it and ignores some forms of NO_PROXY. These settings mean the same to all of them.
 */
export interface ProxySettings {
  /** URL of the proxy for plain HTTP. It can contain a password, so only its `host` may be shown. */
  http?: URL;
  /** URL of the proxy for HTTPS, likewise. */
  https?: URL;
  /** Hosts that need no proxy: lower-case domains with their subdomains, IP addresses, networks in CIDR notation, or `*`. */
  direct: readonly string[];
}

/**
 * Reads the proxy settings of an environment; undefined if it names no proxy. Upper case precedes lower case, and ALL_PROXY stands in
 * for a missing variable. Throws `invalid` without repeating the value.
 */
export function proxySettingsOf(env: Environment): ProxySettings | undefined {
  const [http, https] = ["HTTP_PROXY", "HTTPS_PROXY"].map((wanted) => {
    const name = firstSet(env, [wanted, "ALL_PROXY"]);
    return name === undefined ? undefined : parseProxy(name, env[name]!.trim());
  });
  return http === undefined && https === undefined ? undefined : { http, https, direct: directHosts(env) };
}

/** Returns {@linkcode ProxySettings.direct} for an environment. */
export function directHosts(env: Environment): string[] {
  const entries = (env[firstSet(env, ["NO_PROXY"]) ?? "NO_PROXY"] ?? "").toLowerCase().split(/[\s,]+/);
  return [...new Set([...entries.flatMap(parseDirect), ...LOOPBACK])];
}

/** Returns the upper-case variables for some settings. The values need no escaping between single quotes. */
export function proxyVariables({ http, https, direct }: ProxySettings): Record<string, string> {
  const text = (url: URL) => url.href.replace(/\/$/, "").replaceAll("'", "%27");
  return {
    ...http && { HTTP_PROXY: text(http) },
    ...https && { HTTPS_PROXY: text(https) },
    NO_PROXY: direct.join(),
  };
}

/**
 * Returns the variables with which a helper program reaches the outside as this process does: its proxies in both cases, and its
 * certificate authorities. Throws as {@linkcode proxySettingsOf}.
 */
export function outboundEnvironment(env: Environment = Deno.env.toObject()): Record<string, string> {
  const settings = proxySettingsOf(env);
  const proxies = Object.entries(settings === undefined ? {} : proxyVariables(settings));
  return Object.fromEntries([
    ...proxies.flatMap(([name, value]) => [[name, value], [name.toLowerCase(), value]]),
    ...AUTHORITY_VARIABLES.flatMap((name) => env[name] ? [[name, env[name]]] : []),
  ]);
}

/** Returns the absolute paths that an environment names for certificate authorities, which a sandbox must let through. */
export function authorityPaths(env: Environment = Deno.env.toObject()): string[] {
  return [env.SSL_CERT_FILE ?? "", ...env.SSL_CERT_DIR?.split(":") ?? []].filter((path) =>
    path.startsWith("/")
  );
}

function firstSet(env: Environment, names: readonly string[]): string | undefined {
  return names.flatMap((name) => [name, name.toLowerCase()]).find((name) => env[name]?.trim());
}

function parseProxy(name: string, text: string): URL {
  const url = URL.parse(text.includes("://") ? text : `http://${text}`);
  // An unescaped "/", "?" or "#" in a password would make a host of the user's name.
  const hasOnlyHost = url !== null && url.hostname !== "" &&
    !`${url.pathname}${url.search}${url.hash}`.includes("@");
  if (hasOnlyHost && SCHEMES.includes(url.protocol)) return new URL("/", url);
  throw new RuntimeError(
    "invalid",
    `Cannot use the proxy in "${name}": it must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, ` +
      "with special characters percent-encoded",
  );
}

/** Parses an entry of NO_PROXY, and drops its port. Deno applies `*` only to names. */
function parseDirect(entry: string): string[] {
  if (entry === "*") return ["*", "0.0.0.0/0", "::/0"];
  const host = entry.replace(/^\[(.+)\](:\d+)?$|^([^:]+):\d+$/, "$1$3").replace(/^\*?\./, "");
  return /^[\w.:/-]+$/.test(host) ? [host] : [];
}
