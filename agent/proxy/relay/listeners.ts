import { listenPlain, listenTransparent } from "../../../runtime/deno/listeners.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { accept, stopAccepting, whenFree } from "../io/accepting.ts";
import { addressOf, closeQuietly } from "../io/conn.ts";
import { parsePortKey, portKey } from "../ports.ts";
import type { PortFailure, RelayTable, RelayTarget } from "../types.ts";
import type { Destination, Relays } from "./relays.ts";
import { type ClientDatagrams, PublishedUdp, VirtualUdp } from "./udp_ports.ts";

/** Address of the listener to which the kernel redirects TCP connections to virtual addresses (TPROXY). */
const TRANSPARENT_HOST = "127.0.0.1";

export interface RelayListenersOptions {
  relays: Relays;
  /** Addresses that published ports listen on. */
  bindHosts: readonly string[];
}

/** Listeners of one worker for published ports and virtual addresses. */
export class RelayListeners {
  /** Functions that close the open ports, by {@linkcode portKey}. */
  readonly #open = new Map<string, () => Promise<unknown>>();
  #published = new Map<string, RelayTable["published"][number]>();
  #services = new Map<string, readonly RelayTarget[]>();

  constructor(private readonly options: RelayListenersOptions) {}

  /**
   * Replaces the relay table: opens and closes listeners, and routes new connections by the new table. Returns the ports that could
   * not be opened.
   */
  async apply(
    { transparentPort, redirected, services, published }: RelayTable,
  ): Promise<PortFailure[]> {
    this.#services = new Map(services.map(({ address, targets }) => [address, targets]));
    this.#published = new Map(published.map((one) => [portKey(one), one]));
    const wanted = new Map<string, () => Promise<() => Promise<unknown>>>();
    for (const [key, one] of this.#published) {
      if (one.isHttp) continue;
      wanted.set(key, () => one.protocol === "udp" ? this.#listenUdp(key, one) : this.#listen(key, one));
    }
    if (transparentPort !== undefined) {
      const key = portKey({ hostPort: transparentPort, protocol: "tcp" });
      wanted.set(key, () => this.#listenTransparent(transparentPort));
    }
    if (redirected !== undefined) {
      const key = portKey({ hostPort: redirected.port, protocol: "udp" });
      wanted.set(key, () => this.#listenRedirected(redirected));
    }
    await this.#closeExcept(wanted);
    const failures: PortFailure[] = [];
    for (const [key, listen] of wanted) {
      if (this.#open.has(key)) continue;
      try {
        this.#open.set(key, await listen());
      } catch (error) {
        failures.push({ ...parsePortKey(key), reason: reasonOf(error) });
      }
    }
    return failures;
  }

  /** Returns the current destination for connections to a TCP host port. It has no targets if the port is not published. */
  destination(hostPort: number): Destination {
    return this.#destination(portKey({ hostPort, protocol: "tcp" }));
  }

  async stop(): Promise<void> {
    await this.#closeExcept(new Map());
  }

  async #closeExcept(wanted: ReadonlyMap<string, unknown>): Promise<void> {
    const unused = [...this.#open].filter(([key]) => !wanted.has(key));
    for (const [key] of unused) this.#open.delete(key);
    await Promise.all(unused.map(([, close]) => close()));
  }

  async #listenTransparent(port: number): Promise<() => Promise<void>> {
    const address = { hostname: TRANSPARENT_HOST, port, reusePort: true };
    const listener = await whenFree(() => listenTransparent(address));
    const accepting = accept(listener, (conn) => {
      const to = conn.localAddr as Deno.NetAddr; // what the workload connected to
      this.options.relays.serve(conn, { address: addressOf(conn.remoteAddr), find: () => this.#virtual(to) });
    });
    return () => stopAccepting([accepting]);
  }

  async #listenRedirected(address: { hostname: string; port: number }): Promise<() => Promise<void>> {
    const udp = await whenFree(() =>
      new VirtualUdp(address, (client, to) => {
        void this.options.relays.serveDatagrams(client, {
          address: client.hostname,
          find: () => this.#virtual(to),
        });
      })
    );
    return () => udp.close();
  }

  #virtual({ hostname, port }: { hostname: string; port: number }): Destination {
    return { port, targets: this.#services.get(hostname) ?? [] };
  }

  async #listen(key: string, { hostPort }: { hostPort: number }): Promise<() => Promise<void>> {
    const listeners: Deno.Listener[] = [];
    try {
      for (const hostname of this.options.bindHosts) {
        const address = { hostname, port: hostPort, reusePort: true, tcpBacklog: 4096 };
        listeners.push(await whenFree(() => listenPlain(address)));
      }
    } catch (error) {
      for (const listener of listeners) closeQuietly(listener);
      throw error;
    }
    const find = () => this.#destination(key);
    const serve = (conn: Deno.Conn) =>
      void this.options.relays.serve(conn, { address: addressOf(conn.remoteAddr), find });
    const accepting = listeners.map((listener) => accept(listener, serve));
    return () => stopAccepting(accepting);
  }

  async #listenUdp(key: string, { hostPort: port }: { hostPort: number }): Promise<() => Promise<unknown>> {
    const ports: PublishedUdp[] = [];
    const close = () => Promise.all(ports.map((port) => port.close()));
    const serve = (client: ClientDatagrams) => {
      void this.options.relays.serveDatagrams(client, {
        address: client.hostname,
        find: () => this.#destination(key),
      });
    };
    try {
      for (const hostname of this.options.bindHosts) {
        ports.push(await whenFree(() => new PublishedUdp({ hostname, port }, serve)));
      }
    } catch (error) {
      await close();
      throw error;
    }
    return close;
  }

  #destination(key: string): Destination {
    return this.#published.get(key) ?? { port: 0, targets: [] };
  }
}
