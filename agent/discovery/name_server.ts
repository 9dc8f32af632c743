import type { Log } from "../../runtime/lib/log.ts";
import { parseSubnet } from "../../runtime/network/mod.ts";
import { untilAborted } from "../../runtime/lib/async.ts";
import type { AgentConfig } from "../config.ts";
import type { AddressBook } from "./address_book.ts";
import { DnsServer, type Resolution } from "./dns/dns_server.ts";
import { NetworkFiles } from "./network_files.ts";
import type { PrivateNetworks } from "./private_networks.ts";

const DNS_PORT = 53;
/** Timeout for queries that wait for the start of the agent, milliseconds. Most clients have retried by then. */
const WAIT_MS = 5_000;

type Resolver = Pick<PrivateNetworks, "resolve">;

/** Options of {@linkcode NameServer.open}. */
export interface NameServerOptions extends Pick<AgentConfig, "dataDir" | "stateDir" | "subnet"> {
  log: Log;
}

/**
 * Name server of this node's containers. It starts before the other parts of the agent. Until {@linkcode NameServer.resolveBy} is
 * called, it resolves the names that the previous agent process knew; all other queries wait, at most {@linkcode WAIT_MS}.
 */
export class NameServer implements AsyncDisposable {
  readonly #server: DnsServer;
  readonly #opened = Promise.withResolvers<Resolver>();
  #resolver?: Resolver;
  #isStarted = false;

  private constructor(
    { subnet, log }: NameServerOptions,
    private readonly book: AddressBook,
    /** Search domains of each container that ran with the previous agent process, by the container's IP address. */
    private readonly containers: ReadonlyMap<string, string[]>,
  ) {
    const { gateway: hostname } = parseSubnet(subnet);
    const resolve = (container: string, name: string) => this.#resolve(container, name);
    this.#server = new DnsServer({ hostname, port: DNS_PORT, resolve, log });
    // After a reboot, the gateway address does not exist yet, and no container needs the name server.
    if (Deno.networkInterfaces().some(({ address }) => address === hostname)) this.#start();
  }

  static async open(options: NameServerOptions): Promise<NameServer> {
    const files = new NetworkFiles(options);
    return new NameServer(options, await files.readAddresses(), await files.readSearchDomains());
  }

  /** Resolves all pending and future queries with `resolver`. */
  resolveBy(resolver: Resolver): void {
    this.#resolver = resolver;
    this.#opened.resolve(resolver);
    this.#start();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#server[Symbol.asyncDispose]();
  }

  #start(): void {
    if (!this.#isStarted) this.#server.start();
    this.#isStarted = true;
  }

  #resolve(container: string, name: string): Resolution | Promise<Resolution> {
    if (this.#resolver !== undefined) return this.#resolver.resolve(container, name);
    const address = this.book.resolve(this.containers.get(container) ?? [], name);
    if (address !== undefined) return { address, servers: [] };
    return untilAborted(this.#opened.promise, AbortSignal.timeout(WAIT_MS))
      .then((resolver) => resolver.resolve(container, name));
  }
}
