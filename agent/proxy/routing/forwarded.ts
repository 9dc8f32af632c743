import { nodeModule } from "../../../runtime/deno/modules.ts";
import { elementAt } from "../../../runtime/lib/elements.ts";
import { plainAddress } from "../../../runtime/lib/hosts.ts";
import type { Origin } from "../http1/rewrite.ts";
import { parseAuthority } from "./authority.ts";

/** Reports whether an address belongs to a trusted proxy. */
export type TrustedProxies = (address: string) => boolean;

/** Creates the check for trusted proxies from networks in CIDR notation. Throws an Error for an invalid network. */
export function trustedProxies(networks: readonly string[]): TrustedProxies {
  if (networks.length === 0) return () => false;
  const { BlockList, isIP } = nodeModule("node:net");
  const list = new BlockList();
  for (const network of networks) {
    const { address, prefix, family } = parseNetwork(network);
    list.addSubnet(address, prefix, family);
  }
  return (address) => {
    const plain = address.replace(/%.*/s, "");
    const version = isIP(plain);
    return version !== 0 && list.check(plain, version === 6 ? "ipv6" : "ipv4");
  };
}

/** Parses an IP network such as `10.0.0.0/8`, or a single address. Throws an Error with the reason. */
export function parseNetwork(text: string): { address: string; prefix: number; family: "ipv4" | "ipv6" } {
  const [address = "", length, ...more] = text.split("/");
  const version = address.includes("%") ? 0 : nodeModule("node:net").isIP(address);
  const bits = version === 6 ? 128 : 32;
  const prefix = length === undefined ? bits : /^\d{1,3}$/.test(length) ? Number(length) : NaN;
  if (version === 0 || more.length > 0 || !(prefix <= bits)) {
    throw new Error(`"${text}" is not an IP network such as 10.0.0.0/8`);
  }
  return { address, prefix, family: version === 6 ? "ipv6" : "ipv4" };
}

/**
 * Values of a request's forwarding header fields. Each list has one entry per proxy, in the order in which the proxies added them.
 * Entries may be empty.
 */
interface ProxyChain {
  for: readonly string[];
  proto: readonly string[];
  host: readonly string[];
  port: readonly string[];
}

/**
 * Determines the client of a request that a trusted proxy has forwarded. The client's address is the last one in the header fields
 * that does not belong to a trusted proxy. The scheme, host and port are those of the client's connection.
 *
 * If there are `X-Forwarded-*` fields, `Forwarded` (RFC 7239) is ignored, because it probably comes from the client itself.
 *
 * @param fields Values by lower-case name; those of repeated fields are joined by commas.
 * @param direct Connection to this proxy. Its address, scheme and port replace missing or malformed values.
 */
export function forwardedOrigin(
  fields: ReadonlyMap<string, string>,
  direct: Origin & { host: string },
  isTrusted: TrustedProxies,
): Origin {
  const chain = [...fields.keys()].some((name) => name.startsWith("x-forwarded-"))
    ? xForwarded(fields)
    : forwarded(fields.get("forwarded") ?? "");
  let { clientAddress } = direct;
  let passed = 0;
  for (let i = chain.for.length - 1; i >= 0; i--) {
    const address = addressOf(elementAt(chain.for, i));
    if (address === undefined) break;
    clientAddress = address;
    passed = chain.for.length - 1 - i;
    if (!isTrusted(address)) break;
  }
  // Each proxy appends an entry to the forwarding headers. Pick the entry from the proxy to which the client
  // connected, or the first entry if the header has too few.
  const of = (entries: readonly string[]) => entries[Math.max(0, entries.length - 1 - passed)] ?? "";
  const scheme = schemeOf(of(chain.proto));
  const host = hostOf(of(chain.host));
  return {
    clientAddress,
    scheme: scheme ?? direct.scheme,
    host,
    port: portOf(of(chain.port)) ?? (scheme && (portOfHost(host ?? direct.host) ?? DEFAULT_PORTS[scheme])) ??
      direct.port,
  };
}

/**
 * Returns the client address, scheme and host of a request, taking the forwarding headers of trusted proxies
 * into account; see {@linkcode forwardedOrigin}. While the list of trusted proxies is unknown, a forwarded
 * scheme of HTTPS is accepted, and all other forwarded values are ignored.
 */
export function reportedOrigin(
  fields: ReadonlyMap<string, string>,
  direct: Origin & { host: string },
  { isTrustedProxy, areProxiesUnknown }: { isTrustedProxy: TrustedProxies; areProxiesUnknown?: boolean },
): Origin {
  const reported = forwardedOrigin(fields, direct, isTrustedProxy);
  if (!areProxiesUnknown) return reported;
  const { clientAddress, scheme, port, host } = direct;
  return scheme === "http" && reported.scheme === "https"
    ? { clientAddress, scheme: "https", port: portOfHost(host) ?? DEFAULT_PORTS.https }
    : { clientAddress, scheme, port };
}

const DEFAULT_PORTS = { http: 80, https: 443 };

function xForwarded(fields: ReadonlyMap<string, string>): ProxyChain {
  const list = (name: string) => {
    const value = fields.get(`x-forwarded-${name}`);
    return value === undefined ? [] : value.split(",").map((entry) => entry.trim());
  };
  return { for: list("for"), proto: list("proto"), host: list("host"), port: list("port") };
}

function forwarded(value: string): ProxyChain {
  const elements = splitQuoted(value, ",").map((element) =>
    new Map(
      splitQuoted(element, ";").map((pair): [string, string] => {
        const equals = pair.indexOf("=");
        const text = pair.slice(equals + 1).trim();
        return [pair.slice(0, equals).trim().toLowerCase(), text.replace(/^"(.*)"$/, "$1")];
      }),
    )
  );
  const each = (name: string) => elements.map((element) => element.get(name) ?? "");
  return { for: each("for"), proto: each("proto"), host: each("host"), port: [] };
}

/** Splits `text` at each `separator` that is not within quotes. */
function splitQuoted(text: string, separator: string): string[] {
  const parts: string[] = [];
  let start = 0;
  let isQuoted = false;
  for (let i = 0; i <= text.length; i++) {
    if (text[i] === '"') isQuoted = !isQuoted;
    if (i < text.length && (isQuoted || text[i] !== separator)) continue;
    if (i > start) parts.push(text.slice(start, i));
    start = i + 1;
  }
  return parts;
}

/**
 * Returns the IP address of an entry, which may include a port: `192.0.2.7`, `192.0.2.7:80`, `2001:db8::1` or `[2001:db8::1]:80`.
 * Returns undefined for other values, such as `unknown`.
 */
function addressOf(entry: string): string | undefined {
  const text = entry.replace(/^"(.*)"$/, "$1");
  const address = /^\[([^\]]+)\](?::\d+)?$/.exec(text)?.[1] ?? /^([\d.]+):\d+$/.exec(text)?.[1] ?? text;
  if (nodeModule("node:net").isIP(address) === 0 || address.includes("%")) return undefined;
  return plainAddress(address);
}

/** Normalizes a scheme to `http` or `https`. Some proxies send `ws` and `wss` for WebSockets. */
function schemeOf(text: string): "http" | "https" | undefined {
  const scheme = text.toLowerCase();
  if (scheme === "https" || scheme === "wss") return "https";
  return scheme === "http" || scheme === "ws" ? "http" : undefined;
}

function hostOf(text: string): string | undefined {
  try {
    parseAuthority(text);
    return text;
  } catch {
    return undefined;
  }
}

function portOfHost(host: string): number | undefined {
  return portOf(/:(\d+)$/.exec(host)?.[1] ?? "");
}

function portOf(text: string): number | undefined {
  const port = /^\d{1,5}$/.test(text) ? Number(text) : 0;
  return port >= 1 && port <= 65_535 ? port : undefined;
}
