import { cannot } from "./errors.ts";

/**
 * Names of the environment variables that configure HTTP proxies and their exceptions, in upper and lower
 * case.
 */
export const PROXY_VARIABLES = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"]
  .flatMap((name) => [name, name.toLowerCase()]);
/**
 * Environment variables that override the machine's certificate authorities: one names a file, the other a
 * colon-separated list of directories.
 */
const AUTHORITY_VARIABLES = ["SSL_CERT_FILE", "SSL_CERT_DIR"];
const SCHEMES = ["http:", "https:", "socks5:", "socks5h:"];
/** Hosts that are always reached without a proxy, as in Docker. */
const LOOPBACK = ["localhost", "127.0.0.0/8", "::1"];

type Environment = Readonly<Record<string, string | undefined>>;

/**
 * The HTTP proxies through which a machine reaches the internet, in a normalized form that all programs
 * interpret alike. Programs disagree about the raw environment variables: apt reads only the lower-case ones,
 * restic ignores ALL_PROXY, and Deno prefers ALL_PROXY and ignores some forms of NO_PROXY.
 */
export interface ProxySettings {
  /** URL of the proxy for plain HTTP. It can contain a password, so only its `host` may be shown. */
  http?: URL;
  /** URL of the proxy for HTTPS. It can contain a password, so only its `host` may be shown. */
  https?: URL;
  /** Hosts that need no proxy: lower-case domains with their subdomains, IP addresses, networks in CIDR notation, or `*`. */
  direct: readonly string[];
}

/**
 * Reads the proxy settings from environment variables. Returns undefined if no proxy is set. Upper-case
 * variables take precedence over lower-case ones, and ALL_PROXY is the fallback for a missing variable.
 * Throws `invalid` for a malformed URL, without quoting the value, which may contain a password.
 */
export function proxySettingsOf(env: Environment): ProxySettings | undefined {
  const [http, https] = ["HTTP_PROXY", "HTTPS_PROXY"].map((wanted) => {
    const name = firstSet(env, [wanted, "ALL_PROXY"]);
    return name === undefined ? undefined : parseProxy(name, env[name]!.trim());
  });
  return http === undefined && https === undefined ? undefined : { http, https, direct: directHosts(env) };
}

/** Returns the hosts to reach without a proxy: the entries of NO_PROXY, and the loopback addresses. */
export function directHosts(env: Environment): string[] {
  const entries = (env[firstSet(env, ["NO_PROXY"]) ?? "NO_PROXY"] ?? "").toLowerCase().split(/[\s,]+/);
  return [...new Set([...entries.flatMap(parseDirect), ...LOOPBACK])];
}

/**
 * Converts proxy settings to upper-case environment variables. The values are safe between single quotes in a
 * shell.
 */
export function proxyVariables({ http, https, direct }: ProxySettings): Record<string, string> {
  const text = (url: URL) => url.href.replace(/\/$/, "").replaceAll("'", "%27");
  return {
    ...http && { HTTP_PROXY: text(http) },
    ...https && { HTTPS_PROXY: text(https) },
    NO_PROXY: direct.join(),
  };
}

/**
 * Returns the environment variables that a helper program needs to reach the internet the same way as this
 * process: the proxy variables in upper and lower case, and the certificate authorities. Throws like
 * {@linkcode proxySettingsOf}.
 */
export function outboundEnvironment(env: Environment = Deno.env.toObject()): Record<string, string> {
  const settings = proxySettingsOf(env);
  const proxies = Object.entries(settings === undefined ? {} : proxyVariables(settings));
  return Object.fromEntries([
    ...proxies.flatMap(([name, value]) => [[name, value], [name.toLowerCase(), value]]),
    ...AUTHORITY_VARIABLES.flatMap((name) => env[name] ? [[name, env[name]]] : []),
  ]);
}

/** Returns the absolute paths in SSL_CERT_FILE and SSL_CERT_DIR. A sandbox must make these paths readable. */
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
  // Reject an "@" after the host. It means that a password has an unescaped "/", "?" or "#", so that the user
  // name was parsed as the host.
  const hasOnlyHost = url !== null && url.hostname !== "" &&
    !`${url.pathname}${url.search}${url.hash}`.includes("@");
  if (hasOnlyHost && SCHEMES.includes(url.protocol)) return new URL("/", url);
  const reason = "it must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, " +
    "with special characters percent-encoded";
  throw cannot(`use the proxy in "${name}"`, "invalid", reason);
}

/**
 * Parses an entry of NO_PROXY, and drops any port. Expands `*` to include all IP addresses, because Deno
 * applies `*` only to host names.
 */
function parseDirect(entry: string): string[] {
  if (entry === "*") return ["*", "0.0.0.0/0", "::/0"];
  const host = entry.replace(/^\[(.+)\](:\d+)?$|^([^:]+):\d+$/, "$1$3").replace(/^\*?\./, "");
  return /^[\w.:/-]+$/.test(host) ? [host] : [];
}
