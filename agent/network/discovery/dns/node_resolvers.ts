import { isIP } from "node:net";
import ipaddr from "ipaddr.js";
import { readIfExists } from "../../../../runtime/lib/files.ts";
import { parseResolvConf } from "../../../../runtime/oci/resolv_conf.ts";
import type { Resolution } from "./dns_server.ts";

/** Cache lifetime of the node's files, milliseconds. */
const FRESH_MS = 1_000;
/** Kinds of addresses that would lead a container to itself or to its own link, in the words of ipaddr.js. */
const LOCAL_RANGES: readonly string[] = ["unspecified", "loopback", "linkLocal", "multicast", "broadcast"];

/** Resolves names as this node does: by its `hosts`, then by the name servers of its `resolv.conf`. Changes apply within a second. */
export class NodeResolvers {
  /** Returns the IP addresses of the name servers. */
  readonly servers: () => Promise<readonly string[]>;
  readonly #hosts: () => Promise<ReadonlyMap<string, readonly string[]>>;

  /** `dir` has the two files. */
  constructor(dir = "/etc") {
    this.servers = cached(`${dir}/resolv.conf`, nameServers);
    this.#hosts = cached(`${dir}/hosts`, hostAddresses);
  }

  /** Returns the name servers, and the addresses that `hosts` has for a lower-case name. */
  async resolve(name: string): Promise<Resolution> {
    const [servers, hosts] = await Promise.all([this.servers(), this.#hosts()]);
    return { type: "forward", servers, ...hosts.has(name) && { addresses: hosts.get(name) } };
  }
}

/** Returns the IP addresses of the name servers in a `resolv.conf`; `127.0.0.1` if it lists none, as C libraries do. */
export function nameServers(text: string): string[] {
  const { servers } = parseResolvConf(text);
  return servers.length === 0 ? ["127.0.0.1"] : servers;
}

/** Returns the addresses of each lower-case name in a `hosts` file, without those that mean something else in a container. */
export function hostAddresses(text: string): Map<string, string[]> {
  const hosts = new Map<string, string[]>();
  for (const line of text.toLowerCase().split("\n")) {
    const [written, ...names] = line.replace(/#.*/, "").trim().split(/\s+/);
    if (isIP(written) === 0 || !ipaddr.isValid(written)) continue;
    const address = ipaddr.process(written);
    if (LOCAL_RANGES.includes(address.range())) continue;
    for (const name of names) hosts.set(name, [...new Set([...hosts.get(name) ?? [], address.toString()])]);
  }
  return hosts;
}

/** Returns a function that reads a file at most once in {@linkcode FRESH_MS}, and parses it if it has changed. A missing file is empty. */
function cached<T>(path: string, parse: (text: string) => T): () => Promise<T> {
  let last: { text: string; value: T } | undefined, current: Promise<T>, readMs = -Infinity;
  const read = async () => {
    const text = await readIfExists(path) ?? "";
    if (last?.text !== text) last = { text, value: parse(text) };
    return last.value;
  };
  return () => {
    if (performance.now() - readMs >= FRESH_MS) [current, readMs] = [read(), performance.now()];
    return current;
  };
}
