import { statSync } from "node:fs";
import { isIP } from "node:net";
import ipaddr from "ipaddr.js";
import { readIfExists } from "../../../runtime/lib/files.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { parseResolvConf } from "../../../runtime/oci/resolv_conf.ts";
import type { Proxy } from "../../proxy/mod.ts";

/** How often the node's `resolv.conf` and `hosts` files are checked for changes, in milliseconds. */
const POLL_MS = 1_000;
/**
 * Address ranges, as named by ipaddr.js, that inside a container would refer to the container itself or to
 * its local link.
 */
const LOCAL_RANGES: readonly string[] = ["unspecified", "loopback", "linkLocal", "multicast", "broadcast"];

export interface ResolverOptions {
  /** IP addresses of name servers that are used instead of the node's `resolv.conf` and `hosts` files. */
  dns?: readonly string[];
  /** Directory that contains `resolv.conf` and `hosts`; `/etc` by default. */
  dir?: string;
  log: Log;
}

/**
 * Configures the name server to resolve external names as this node does, according to the node's `hosts` and
 * `resolv.conf`. Changes to these files are applied until the result is disposed.
 */
export function followResolvers(
  proxy: Pick<Proxy, "setNames">,
  { dns = [], dir = "/etc", log }: ResolverOptions,
): Disposable {
  const paths = [`${dir}/resolv.conf`, `${dir}/hosts`];
  let sent: string | undefined;
  const send = async () => {
    const files = paths.map((path) => statSync(path, { throwIfNoEntry: false }));
    const version = files.map((file) => [file?.ino, file?.size, file?.mtimeMs]).join();
    if (version === sent) return;
    const [conf, hosts] = paths.map((path, index) => files[index] ? Deno.readTextFileSync(path) : "");
    sent = version;
    await proxy.setNames(
      dns.length > 0
        ? { servers: dns, hosts: [] }
        : { servers: nameServers(conf), hosts: [...hostAddresses(hosts)] },
    );
  };
  const onError = onFailure(log).debug("cannot read the node's name servers");
  return repeat(send, { everyMs: POLL_MS, startsNow: true, onError });
}

/** Returns the name servers that resolve external names for workloads: `dns` if it has any, or else the node's. */
export async function upstreamServers(dns: readonly string[] = []): Promise<readonly string[]> {
  return dns.length > 0 ? dns : nameServers(await readIfExists("/etc/resolv.conf") ?? "");
}

/** Returns the IP addresses of the name servers in a `resolv.conf`; `127.0.0.1` if it lists none, as C libraries do. */
export function nameServers(text: string): string[] {
  const { servers } = parseResolvConf(text);
  return servers.length === 0 ? ["127.0.0.1"] : servers;
}

/**
 * Parses a `hosts` file into the addresses of each lower-case name. Omits addresses that mean something else
 * inside a container, such as loopback.
 */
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
