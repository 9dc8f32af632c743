import { isIPv4 } from "node:net";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { isLoopback } from "../../../runtime/lib/hosts.ts";
import { PORT_TAKEN, type PortFailure, portKey, type Proxy, type RelayTable } from "../../proxy/mod.ts";

type Relay = RelayTable["published"][number];

export interface SourcePortsOptions {
  proxy: Pick<Proxy, "checkPort">;
  /** Returns the single addresses on which a relay listens. */
  addressesOf: (relay: Relay) => string[];
  /** Reports whether another program listens on the port of a relay. */
  hasListener: (relay: Relay) => Promise<boolean>;
}

/**
 * Published ports that an outgoing connection of the machine happens to have as its source port. Linux lets nobody listen on that
 * connection's address then, nor on the wildcard address. The kernel forwards the port all the same, and the proxy listens on the other
 * addresses until the connection has ended.
 */
export class SourcePorts {
  /** The addresses on which the proxy can and cannot listen, by the key of the port. */
  readonly #blocked = new Map<string, { free: string[]; taken: string[] }>();

  constructor(private readonly options: SourcePortsOptions) {}

  /** Reports whether such a connection is the `reason` why a relay cannot be opened, and notes it then. */
  async explain(relay: Relay, reason: string): Promise<boolean> {
    if (relay.hasProxyProtocol || !reason.endsWith(PORT_TAKEN) || await this.options.hasListener(relay)) {
      return false;
    }
    const free: string[] = [];
    const taken: string[] = [];
    for (const address of this.options.addressesOf(relay)) {
      const problem = await this.#problem(relay, [address]);
      if (problem === undefined) free.push(address);
      else if (problem.endsWith(PORT_TAKEN)) taken.push(address);
    }
    // A connection has only one address; a program that is about to listen can have all.
    if (free.length === 0 && taken.length > 1) return false;
    this.#blocked.set(portKey(relay), { free, taken });
    return true;
  }

  /** Returns the relays on their free addresses, and failures for the addresses on which nothing serves them. */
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

  #problem(relay: Relay, hosts: string[]): Promise<string | undefined> {
    return this.options.proxy.checkPort({ ...relay, hosts }).then(() => undefined, reasonOf);
  }
}
