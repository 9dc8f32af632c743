import { isIPv4 } from "node:net";
import { isLoopback } from "../../../runtime/lib/hosts.ts";
import { type PortFailure, portKey, type Proxy, type RelayTable } from "../../proxy/mod.ts";

type Relay = RelayTable["published"][number];

export interface SourcePortsOptions {
  proxy: Pick<Proxy, "checkPort">;
  /**
   * Returns the individual addresses on which the proxy listens for a published port, with wildcard addresses
   * expanded.
   */
  addressesOf: (relay: Relay) => string[];
  /** Reports whether another program listens on a published port that the proxy should relay. */
  hasListener: (relay: Relay) => Promise<boolean>;
}

/**
 * Handles published ports that an outgoing connection of the machine happens to use as its source port. Linux
 * then forbids listening on that port, both on the connection's address and on the wildcard address. The
 * kernel still forwards the port, and the proxy listens on the other addresses until the connection closes.
 */
export class SourcePorts {
  /**
   * For each published port that an outgoing connection uses, the addresses on which the proxy can listen
   * (`free`) and cannot listen (`taken`).
   */
  readonly #blocked = new Map<string, { free: string[]; taken: string[] }>();

  constructor(private readonly options: SourcePortsOptions) {}

  /**
   * Reports whether the proxy failed to listen on a published port because an outgoing connection uses that
   * port as its source port. If so, records the blocked addresses.
   */
  async explain(relay: Relay, { isTaken }: PortFailure): Promise<boolean> {
    if (relay.hasProxyProtocol || !isTaken || await this.options.hasListener(relay)) return false;
    const free: string[] = [];
    const taken: string[] = [];
    for (const address of this.options.addressesOf(relay)) {
      const problem = await this.#problem(relay, [address]);
      if (problem === undefined) free.push(address);
      else if (problem.isTaken) taken.push(address);
    }
    // An outgoing connection occupies its source port on only one address. So if the port is taken on all of
    // several addresses, the cause must be another program, which has bound the port and is about to listen.
    if (free.length === 0 && taken.length > 1) return false;
    this.#blocked.set(portKey(relay), { free, taken });
    return true;
  }

  /**
   * Handles published ports that an outgoing connection occupies as its source port. Returns the proxy's
   * listeners, restricted to the addresses on which the port is free. Also returns a failure for each address
   * on which the port is not served at all.
   */
  async narrow(relays: readonly Relay[]): Promise<{ relays: Relay[]; failures: PortFailure[] }> {
    const keys = new Set(relays.map(portKey));
    const narrowed: Relay[] = [];
    const failures: PortFailure[] = [];
    for (const key of this.#blocked.keys()) if (!keys.has(key)) this.#blocked.delete(key);
    for (const relay of relays) {
      const { hostPort, protocol } = relay;
      const blocked = this.#blocked.get(portKey(relay));
      if (blocked === undefined || await this.#problem(relay, blocked.taken) === undefined) {
        this.#blocked.delete(portKey(relay));
        narrowed.push(relay);
        continue;
      }
      const hosts = this.options.addressesOf(relay).filter((address) => blocked.free.includes(address));
      if (hosts.length > 0) narrowed.push({ ...relay, hosts });
      const unserved = blocked.taken.filter((address) => !isIPv4(address) || isLoopback(address));
      if (unserved.length === 0) continue;
      const reason = `an outgoing connection is using it on ${unserved.join(" and ")}`;
      failures.push({ hostPort, protocol, reason, isPartial: hosts.length > 0 });
    }
    return { relays: narrowed, failures };
  }

  /** Returns why the proxy cannot listen on the hosts. A proxy that does not respond counts as a problem. */
  #problem(relay: Relay, hosts: string[]): Promise<Pick<PortFailure, "isTaken"> | undefined> {
    return this.options.proxy.checkPort({ ...relay, hosts }).then(([failure]) => failure, () => ({}));
  }
}
