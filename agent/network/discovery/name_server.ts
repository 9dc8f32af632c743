import type { Log } from "../../../runtime/lib/log.ts";
import { parseSubnet } from "../../../runtime/network/mod.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import type { AgentConfig } from "../../config.ts";
import type { Directory } from "./directory.ts";
import { DirectoryFile } from "./directory_file.ts";
import { DnsServer, type Resolution } from "./dns/dns_server.ts";
import type { PrivateNetworks } from "./private_networks.ts";

const DNS_PORT = 53;
/** Timeout for queries that wait for the start of the agent, milliseconds. Most clients have retried by then. */
const WAIT_MS = 5_000;

type Resolver = Pick<PrivateNetworks, "resolve">;

export interface NameServerOptions extends Pick<AgentConfig, "stateDir"> {
  /** Subnet of the containers, IPv4 CIDR. */
  subnet: string;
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
  #probe?: { address: string; virtualAddress: string };

  private constructor(
    { subnet, log }: NameServerOptions,
    /** The networks as the previous agent process knew them. */
    private readonly stored: Directory,
  ) {
    const { gateway: hostname } = parseSubnet(subnet);
    const resolve = (container: string, name: string) => this.#resolve(container, name);
    this.#server = new DnsServer({ hostname, port: DNS_PORT, resolve, log });
    // After a reboot, the gateway address does not exist yet, and no container needs the name server.
    if (Deno.networkInterfaces().some(({ address }) => address === hostname)) this.#start();
  }

  static async open(options: NameServerOptions): Promise<NameServer> {
    return new NameServer(options, await new DirectoryFile(options.stateDir).read());
  }

  /** Resolves all pending and future queries with `resolver`. */
  resolveBy(resolver: Resolver): void {
    this.#resolver = resolver;
    this.#opened.resolve(resolver);
    this.#start();
  }

  /** Answers every query of a probe network with its virtual address, until disposal. */
  answerProbe(probe: { address: string; virtualAddress: string }): Disposable {
    this.#probe = probe;
    return { [Symbol.dispose]: () => this.#probe = undefined };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#server[Symbol.asyncDispose]();
  }

  #start(): void {
    if (!this.#isStarted) this.#server.start();
    this.#isStarted = true;
  }

  #resolve(container: string, name: string): Resolution | Promise<Resolution> {
    if (container === this.#probe?.address) return { type: "A", data: [this.#probe.virtualAddress] };
    if (this.#resolver !== undefined) return this.#resolver.resolve(container, name);
    const records = this.stored.resolve(container, name);
    if (records !== undefined) return records;
    return this.#untilOpened().then((resolver) => resolver.resolve(container, name));
  }

  async #untilOpened() {
    using deadline = new AbortScope([], { timeoutMs: WAIT_MS });
    return await untilAborted(this.#opened.promise, deadline.signal);
  }
}
