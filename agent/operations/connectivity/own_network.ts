import type {
  ProbeResult,
  ProbeTargets,
  ReadFirewallRequest,
} from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { readIfExists } from "../../../runtime/lib/files.ts";
import { isLoopback } from "../../../runtime/lib/hosts.ts";
import { ipv4Number, ipv4Text } from "../../../runtime/lib/ipv4.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import {
  type Block,
  blocksOf,
  clusterPorts,
  type Firewall,
  type Ports,
} from "../../../runtime/network/foreign_firewalls/mod.ts";
import type { HostNetwork } from "../../../runtime/network/host_network.ts";
import { parseSubnet } from "../../../runtime/network/subnet.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import type { AgentConfig } from "../../config.ts";
import { nameServers } from "../../network/discovery/node_resolvers.ts";
import { mirrorHost } from "../../spec/host/agent_ports.ts";
import { NodeProbes } from "./node_probes.ts";
import { OpenTargets, type OpenTargetsOptions } from "./probe_targets.ts";

/**
 * Maximum number of nodes that one check probes and whose firewalls it reads. In a larger cluster, the check
 * takes a random sample and says so.
 */
export const MAX_SAMPLED_NODES = 32;
/**
 * Maximum number of members whose addresses are used as sample sources when evaluating a firewall's rules.
 */
export const MAX_EXAMPLES = 4;
/**
 * Maximum number of published ports or port ranges that are checked against a firewall's rules. Further ports
 * are skipped without a message.
 */
export const MAX_COMPARED_PORTS = 128;
/**
 * Maximum number of `hypercore check` runs for which a node sends network probes concurrently. Further runs
 * wait.
 */
export const MAX_SENDING = 4;
/** Address of systemd-resolved's stub resolver, and the file that lists its upstream servers. */
const STUB = { address: "127.0.0.53", file: "/run/systemd/resolve/resolv.conf" };

export interface OwnNetworkOptions extends Omit<OpenTargetsOptions, "mirrorHost"> {
  config: Pick<AgentConfig, "dns" | "proxyBindHosts" | "cluster">;
  networks: Pick<HostNetwork, "gateway" | "hasIpv6" | "readFirewall">;
  membership: Pick<SerfMember, "members" | "self">;
  subnets: Pick<Subnets, "of">;
}

/**
 * Performs this node's part when `hypercore check` tests the network: opens ports for other nodes to probe,
 * sends probes, and reads the firewall. See `ConnectivityPeerService`.
 */
export class OwnNetwork implements AsyncDisposable {
  readonly #options: OwnNetworkOptions;
  readonly #targets: OpenTargets;
  readonly #sending = new Semaphore(MAX_SENDING);
  readonly #closing = new AbortController();
  /**
   * Probes of external name servers. Concurrent checks share one run of them. Otherwise, some probes would
   * seem to time out, because machines rate-limit the ICMP errors that report a missing server or route.
   */
  readonly #outside = new SharedRuns(() => this.#probeOutside());
  readonly #firewall: Record<"quick" | "full", SharedRuns<Firewall>>;

  constructor(options: OwnNetworkOptions) {
    const { config, networks, membership } = this.#options = options;
    const hosts = () => ({ bound: config.cluster.bind.host, announced: membership.self.address.host });
    this.#targets = new OpenTargets({
      ...options,
      mirrorHost: () => mirrorHost(hosts(), Deno.networkInterfaces()),
    });
    const reading = (isQuick: boolean) => new SharedRuns(() => networks.readFirewall({ isQuick }));
    this.#firewall = { quick: reading(true), full: reading(false) };
  }

  /**
   * Opens the listeners and the test network that other nodes probe during `hypercore check`, until the
   * result is disposed.
   */
  async open(): Promise<AsyncDisposable & { targets: ProbeTargets }> {
    const publishedPorts = await this.#targets.publishedPorts();
    const used = await this.#targets.use();
    return { ...used, targets: { ...used.targets, publishedPorts } };
  }

  /**
   * Probes this node's own network, and the test listeners that other members have opened for the check.
   * Throws the signal's reason if it aborts.
   */
  send(all: readonly ProbeTargets[], caller: AbortSignal): Promise<ProbeResult[]> {
    const { nodeId, membership, prober } = this.#options;
    const signal = AbortSignal.any([caller, this.#closing.signal]);
    return this.#sending.run(async () => {
      await using used = await this.#targets.use();
      const probes = new NodeProbes({ prober, network: used.network, signal });
      const results = all.slice(0, MAX_SAMPLED_NODES).map((targets) => {
        if (targets.nodeId === nodeId) return probes.ofOwnNetwork(targets.publishedPorts);
        const host = membership.members().get(targets.nodeId)?.address.host;
        return host === undefined ? [] : probes.ofNode(targets, host);
      });
      return (await Promise.all([...results, this.#outside.run()])).flat();
    }, signal);
  }

  /**
   * Returns the network traffic that this node needs but that the machine's firewall blocks. Throws `failed`.
   */
  async blocks(
    { peerIds, published, isQuick }: Pick<ReadFirewallRequest, "peerIds" | "isQuick"> & {
      published: readonly Ports[];
    },
  ): Promise<Block[]> {
    const { config, networks: { gateway, hasIpv6 }, membership, subnets } = this.#options;
    const firewall = await this.#firewall[isQuick ? "quick" : "full"].run();
    const { address, tags } = membership.self;
    const members = membership.members();
    const ids = peerIds.slice(0, MAX_EXAMPLES);
    const workloadAt = (gateway: string) => ipv4Text(ipv4Number(gateway) + 1);
    const served = config.proxyBindHosts.every(isLoopback) ? [] : published.slice(0, MAX_COMPARED_PORTS);
    return blocksOf(firewall, {
      interfaces: Deno.networkInterfaces(),
      host: address.host,
      gateway,
      hasIpv6,
      workload: workloadAt(gateway),
      peers: ids.flatMap((id) => members.get(id)?.address.host ?? []),
      remoteWorkloads: ids.flatMap((id) => subnets.of(id) ?? []).map((cidr) =>
        workloadAt(parseSubnet(cidr).gateway)
      ),
      nameServers: await this.#nameServers(),
      ports: [
        ...ids.length === 0
          ? []
          : clusterPorts({ gossip: address.port, hop: Number(tags[TAG.hopPort]) || undefined }),
        ...served.map(({ protocol, port, lastPort }) => ({
          need: "published" as const,
          protocol,
          port,
          lastPort,
        })),
      ],
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#targets[Symbol.asyncDispose]();
  }

  async #probeOutside(): Promise<ProbeResult[]> {
    const { prober } = this.#options;
    const { signal } = this.#closing;
    await using used = await this.#targets.use();
    return await new NodeProbes({ prober, network: used.network, signal }).ofNameServers(
      await this.#nameServers(),
    );
  }

  /** Returns the external name servers to which the DNS queries of workloads are forwarded. */
  async #nameServers(): Promise<string[]> {
    const { dns = [] } = this.#options.config;
    const read = async (file: string) => nameServers(await readIfExists(file) ?? "");
    const listed = dns.length > 0 ? dns : await read("/etc/resolv.conf");
    const local = new Set(Deno.networkInterfaces().map(({ address }) => address));
    return [...listed, ...listed.includes(STUB.address) ? await read(STUB.file) : []]
      .filter((address) => !isLoopback(address) && !local.has(address) && !address.includes("%"));
  }
}
