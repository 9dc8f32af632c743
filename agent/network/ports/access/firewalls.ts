import { Closure, PortAccessService } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { ipv4Number, ipv4Text } from "../../../../runtime/lib/ipv4.ts";
import type { Log } from "../../../../runtime/lib/log.ts";
import { SharedRuns } from "../../../../runtime/lib/shared_runs.ts";
import {
  closedFamilies,
  type Firewall,
  type Site,
} from "../../../../runtime/network/foreign_firewalls/mod.ts";
import type { HostNetwork } from "../../../../runtime/network/host_network.ts";
import type { PeerNetwork } from "../../../cluster/peer/mod.ts";
import { hostPortsText, type PublishedMapping } from "../../../spec/ports.ts";

/** How long to wait for another node to read its firewall, in milliseconds. */
const READ_MS = 10_000;
const CLOSURES = { none: Closure.NONE, ipv6: Closure.IPV6, all: Closure.ALL };

export interface FirewallsOptions {
  nodeId: string;
  networks: Pick<HostNetwork, "gateway" | "readFirewall">;
  network: Pick<PeerNetwork, "client">;
  interfaces: () => Site["interfaces"];
  floatingAddresses: readonly string[];
  log: Log;
}

/** Reads to which public clients the firewalls of nodes close ports. Each result has one entry per port. */
export class Firewalls {
  readonly #options: FirewallsOptions;
  readonly #own: SharedRuns<Firewall>;
  /** Called with each evaluation of this node's firewall. */
  onRead?: (ports: readonly PublishedMapping[], closures: readonly Closure[]) => void;

  constructor(options: FirewallsOptions) {
    this.#options = options;
    this.#own = new SharedRuns(() => options.networks.readFirewall({ isQuick: false }));
  }

  /** Evaluates this node's firewall. Throws `failed`. */
  async own(ports: readonly PublishedMapping[]): Promise<Closure[]> {
    const { networks: { gateway }, floatingAddresses } = this.#options;
    const firewall = await this.#own.run();
    const interfaces = this.#options.interfaces();
    const machine = { firewall, interfaces, gateway, workload: ipv4Text(ipv4Number(gateway) + 1) };
    const addresses = [...interfaces.map(({ address }) => address), ...floatingAddresses];
    const closures = ports.map((each) => {
      const { hostAddress, hostPort: port, count } = each;
      // A port on another machine's address is the business of that machine's firewall.
      if (hostAddress !== undefined && !addresses.includes(hostAddress)) return Closure.NONE;
      return CLOSURES[closedFamilies({ ...each, port, lastPort: port + count - 1 }, machine)];
    });
    this.onRead?.(ports, closures);
    return closures;
  }

  /** Evaluates a node's firewall. Returns undefined if that fails. */
  async of(
    nodeId: string,
    { ports, signal }: { ports: readonly PublishedMapping[]; signal?: AbortSignal },
  ): Promise<Closure[] | undefined> {
    const { network, log } = this.#options;
    const request = {
      ports: ports.map((each) => ({ hostPorts: hostPortsText(each), containerPort: each.containerPort })),
    };
    try {
      if (nodeId === this.#options.nodeId) return await this.own(ports);
      const client = network.client(PortAccessService, nodeId);
      return (await client.readClosure(request, { signal, timeoutMs: READ_MS })).closures;
    } catch (error) {
      signal?.throwIfAborted();
      log.info("cannot read a node's firewall", { node: nodeId, reason: reasonOf(error) });
      return undefined;
    }
  }
}
