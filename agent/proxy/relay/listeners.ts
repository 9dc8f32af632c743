import { listenPlain } from "../../../runtime/deno/listeners.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { accept, stopAccepting, whenFree } from "../io/accepting.ts";
import { addressOf, closeQuietly } from "../io/conn.ts";
import { preferNewest } from "../io/prefer_newest.ts";
import { portKey } from "../ports.ts";
import type { PortFailure, RelayedPort, RelayTable } from "../types.ts";
import type { Destination, Relays } from "./relays.ts";
import { type ClientDatagrams, type Endpoint, PublishedUdp } from "./udp_ports.ts";

export interface RelayListenersOptions {
  relays: Relays;
  /** Number of workers that share the ports. */
  workers: number;
  /** Addresses that published ports listen on by default. */
  bindHosts: readonly string[];
}

/** Listeners of one worker for published ports. */
export class RelayListeners {
  /** Functions that close the open ports, by port, protocol and addresses. */
  readonly #open = new Map<string, () => Promise<unknown>>();
  readonly #udpPorts = new Set<PublishedUdp>();
  #published = new Map<string, RelayedPort>();
  #addressChanges: number | undefined;

  constructor(private readonly options: RelayListenersOptions) {}

  /**
   * Replaces the relay table: opens and closes listeners, and routes new connections by the new table. Returns the ports that could
   * not be opened.
   */
  async apply({ published, addressChanges }: RelayTable): Promise<PortFailure[]> {
    this.#published = new Map(published.map((one) => [`${portKey(one)} ${one.hosts ?? ""}`, one]));
    await this.#closeExcept(this.#published);
    if (addressChanges !== this.#addressChanges) { for (const port of this.#udpPorts) port.bindAddresses(); }
    this.#addressChanges = addressChanges;
    const failures: PortFailure[] = [];
    for (const [key, { hostPort, protocol, hosts = this.options.bindHosts }] of this.#published) {
      if (this.#open.has(key)) continue;
      const addresses = hosts.map((hostname) => ({ hostname, port: hostPort }));
      try {
        this.#open.set(
          key,
          await (protocol === "udp" ? this.#listenUdp(key, addresses) : this.#listen(key, addresses)),
        );
      } catch (error) {
        failures.push({ hostPort, protocol, reason: reasonOf(error) });
      }
    }
    return failures;
  }

  async stop(): Promise<void> {
    await this.#closeExcept(new Map());
  }

  async #closeExcept(wanted: ReadonlyMap<string, unknown>): Promise<void> {
    const unused = [...this.#open].filter(([key]) => !wanted.has(key));
    for (const [key] of unused) this.#open.delete(key);
    await Promise.all(unused.map(([, close]) => close()));
  }

  async #listen(key: string, addresses: Endpoint[]): Promise<() => Promise<void>> {
    const listeners: Deno.Listener[] = [];
    const options = [preferNewest(this.options.workers)];
    try {
      for (const address of addresses) {
        listeners.push(
          await whenFree(() => listenPlain({ ...address, reusePort: true, tcpBacklog: 4096 }, options)),
        );
      }
    } catch (error) {
      for (const listener of listeners) closeQuietly(listener);
      throw error;
    }
    const find = () => this.#destination(key);
    const serve = (conn: Deno.Conn) =>
      void this.options.relays.serve(conn as Deno.TcpConn, { address: addressOf(conn.remoteAddr), find });
    const accepting = listeners.map((listener) => accept(listener, serve));
    return () => stopAccepting(accepting);
  }

  async #listenUdp(key: string, addresses: Endpoint[]): Promise<() => Promise<unknown>> {
    const ports: PublishedUdp[] = [];
    const close = () => Promise.all(ports.map((port) => (this.#udpPorts.delete(port), port.close())));
    const serve = (client: ClientDatagrams) => {
      void this.options.relays.serveDatagrams(client, {
        address: client.hostname,
        find: () => this.#destination(key),
      });
    };
    try {
      for (const address of addresses) {
        ports.push(await whenFree(() => new PublishedUdp(address, serve)));
      }
    } catch (error) {
      await close();
      throw error;
    }
    for (const port of ports) this.#udpPorts.add(port);
    return close;
  }

  #destination(key: string): Destination {
    return this.#published.get(key) ?? { port: 0, targets: [] };
  }
}
