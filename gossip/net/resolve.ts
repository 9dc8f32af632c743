import { lookup } from "node:dns/promises";
import { Endpoint, splitHostPort } from "../endpoint.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

/** Maximum number of endpoints per join address. Further results of the name resolution are ignored. */
const MAX_ADDRESSES = 16;
/** Matches service names of the form `_service._proto.name` (RFC 2782). */
const SRV_NAME = /^_[^.]+\._(tcp|udp)\..+$/i;

/** Resolver for host names and for service names (DNS SRV). */
export interface Resolver {
  /** Returns the IP addresses of a host name; throws if it has none. */
  host(name: string, signal?: AbortSignal): Promise<string[]>;
  /** Returns the hosts and ports of a service name, in order of preference. Throws if there are none. */
  service(name: string, signal?: AbortSignal): Promise<{ host: string; port: number }[]>;
}

/** Returns the system resolver: host names from `/etc/hosts`, then DNS; service names from DNS SRV records. */
export function systemResolver(
  options: { nameServer?: { ipAddr: string; port: number } } = {},
): Resolver {
  const { nameServer } = options;
  return {
    async host(name) {
      return (await lookup(name, { all: true })).map(({ address }) => address);
    },
    async service(name, signal) {
      const records = await Deno.resolveDns(name, "SRV", { nameServer, signal });
      return records.sort((a, b) => a.priority - b.priority || b.weight - a.weight)
        .map(({ target, port }) => ({ host: target.replace(/\.$/, ""), port }));
    },
  };
}

/**
 * Resolves a join address: `host`, `host:port`, `[v6]:port` or `_service._proto.name` (SRV), each optionally
 * prefixed by a node name and a slash. Returns at most 16 endpoints. Throws an Error if the form is invalid
 * or the name has no address.
 */
export async function resolveEndpoints(
  address: string,
  options: { defaultPort: number; resolver: Resolver; signal?: AbortSignal },
): Promise<Endpoint[]> {
  const { resolver, signal } = options;
  const refuse = (reason: string, cause?: unknown) =>
    new Error(`Cannot join "${address}": ${reason}`, { cause });
  const bare = address.slice(address.indexOf("/") + 1);
  const found = new Map<string, Endpoint>();
  const add = async (host: string, port: number) => {
    const literal = Endpoint.parse(host, port);
    const hosts = literal ? [host] : await resolver.host(host, signal);
    for (const text of hosts) {
      const endpoint = Endpoint.parse(text, port);
      if (endpoint !== undefined && found.size < MAX_ADDRESSES) found.set(endpoint.toString(), endpoint);
    }
  };
  if (SRV_NAME.test(bare)) {
    let reason = "the service name has no record";
    const records = await resolver.service(bare, signal).catch((cause) => {
      throw refuse(`the service name was not found: ${reasonOf(cause)}`, cause);
    });
    // One SRV target that cannot be resolved must not prevent a join through the other targets.
    for (const { host, port } of records.slice(0, MAX_ADDRESSES)) {
      await add(host, port).catch((cause) => reason = reasonOf(cause));
    }
    if (found.size === 0) throw refuse(reason);
    return [...found.values()];
  }
  const parts = splitHostPort(bare, options.defaultPort);
  const isText = parts?.host.includes(":") && Endpoint.parse(parts.host, 0) === undefined;
  if (parts === undefined || isText) throw refuse("it is not host:port");
  await add(parts.host, parts.port).catch((cause) => {
    throw refuse(`the host name has no address: ${reasonOf(cause)}`, cause);
  });
  if (found.size === 0) throw refuse("the host name has no address");
  return [...found.values()];
}
