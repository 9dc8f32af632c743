import { isIP } from "node:net";

/** Maximum number of name servers that are read from `resolv.conf`, the same as in C libraries. */
const MAX_SERVERS = 3;
/** Cache lifetime of the name servers from `resolv.conf`, milliseconds. */
const FRESH_MS = 1_000;

/**
 * Name servers in this node's `resolv.conf`. Changes of the file apply within a second. The agent forwards queries of containers to
 * these servers, because containers cannot reach a name server that listens only on loopback.
 */
export class NodeResolvers {
  #servers: Promise<readonly string[]> = Promise.resolve([]);
  #readMs = -Infinity;

  constructor(readonly file = "/etc/resolv.conf") {}

  /** Returns the IP addresses of the name servers. If the file lists none, returns `127.0.0.1`, as C libraries do. */
  list(): Promise<readonly string[]> {
    if (performance.now() - this.#readMs >= FRESH_MS) {
      this.#readMs = performance.now();
      this.#servers = this.#read();
    }
    return this.#servers;
  }

  async #read(): Promise<readonly string[]> {
    try {
      return nameServers(await Deno.readTextFile(this.file));
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
      return nameServers("");
    }
  }
}

/** Returns the IP addresses of the first three name servers in a `resolv.conf`; `127.0.0.1` if it lists none. */
export function nameServers(text: string): string[] {
  const servers = Array.from(text.matchAll(/^\s*nameserver\s+(\S+)/gm), ([, server]) => server)
    .filter((server) => isIP(server) !== 0);
  return servers.length === 0 ? ["127.0.0.1"] : servers.slice(0, MAX_SERVERS);
}
