/**
 * The network of workloads: published ports (ports/), private networks with their names (discovery/), the way of packets to other
 * nodes (tunnel/), TLS certificates for domains (certificates/), and the address at which clients find a live node (entry/).
 * No packet passes this wing: it writes the kernel's rules and routes (runtime/network), and the tables of the proxy.
 */

import { Mutex } from "async-mutex";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { ContainerNetworks } from "../../runtime/network/mod.ts";
import type { Tunnel } from "../../runtime/network/tunnel/contract.ts";
import type { ClusterWing } from "../cluster/mod.ts";
import type { OwnRoutes, RouteUpdate } from "../cluster/state/route_set.ts";
import { isWithin } from "../proxy/io/deadlines.ts";
import type { Proxy } from "../proxy/types.ts";
import { overlap } from "../spec/ports.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import type { NodeContext } from "../wing.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { DomainNetwork } from "./certificates/domain_check.ts";
import { Certificates } from "./certificates/mod.ts";
import { type DiscoveryOptions, openDiscovery } from "./discovery/mod.ts";
import type { PrivateNetworks } from "./discovery/private_networks.ts";
import { Entry, type EntryOptions } from "./entry/mod.ts";
import { openPorts, type PublishedPorts, type PublishedPortsOptions } from "./ports/mod.ts";
import { MemberAddresses } from "./member_addresses.ts";
import { NodeTunnel, type NodeTunnelOptions } from "./tunnel/mod.ts";

/** Longest time for which the tunnel waits until the connections to a dead node's workloads are held, milliseconds. */
const HOLD_MS = 2_000;

export interface HostPortsOptions {
  proxy: Proxy;
  networks: Pick<ContainerNetworks, "ports">;
  later: Pick<PublishedPortsOptions, "isAddressOf" | "nodeSubnets"> & {
    /** Returns the port for requests from the proxies of other nodes, once it is open. */
    hopPort: () => number | undefined;
  };
}

/** Opens the published ports of this machine. They stay as the last agent left them until the node serves clients. */
export function openHostPorts({ config }: NodeContext, options: HostPortsOptions): PublishedPorts {
  const { proxy, networks, later: { hopPort, isAddressOf, nodeSubnets } } = options;
  return openPorts(config, { proxy, kernel: networks.ports, hopPort, isAddressOf, nodeSubnets });
}

/** Restores the private networks of the adopted workloads, so that they find each other before the cluster is there. */
export async function openPrivateNetworks(
  { config, stack, log }: NodeContext,
  { networks, proxy, manager }: Pick<DiscoveryOptions, "networks" | "proxy" | "manager">,
): Promise<PrivateNetworks> {
  return stack.use(await openDiscovery({ config, networks, proxy, manager, log }));
}

export interface NetworkOptions {
  identity: NodeIdentity;
  proxy: Proxy;
  networks: NodeTunnelOptions["networks"] & Pick<ContainerNetworks, "resetClients" | "setClusterNetworks">;
  /** Absent for nodes that share one network. */
  tunnel?: Tunnel;
  domainNetwork: DomainNetwork;
  /** Clock for certificates, milliseconds since the epoch. */
  scheduleClock: () => number;
  cluster: ClusterWing;
  manager: WorkloadManager;
  ports: PublishedPorts;
  discovery: PrivateNetworks;
  /** `failure` is the reason why this node cannot start containers. */
  runtimeCheck: { readonly failure: string | undefined };
  addresses: { read: EntryOptions["machineNetwork"] };
  /** `onChange` publishes this node's state. */
  later: { onChange: () => void } & Pick<EntryOptions, "isHome" | "hasRollout">;
}

export interface NetworkWing {
  entry: Entry;
  tunnel: NodeTunnel | undefined;
  discovery: PrivateNetworks;
  /** Returns the domains that have routes. */
  domains(): ReadonlySet<string>;
  certificates: Pick<Certificates, "statuses">;
  /** Returns the routes to the workloads of all nodes, with HTTPS where there is a certificate, given those of this node. */
  routes(own: OwnRoutes): RouteUpdate;
  /** Keeps the published ports in step with this machine's addresses and the subnets of all nodes. Call it after the join. */
  followAddresses(addresses: { listen(listener: () => void): () => void }): Promise<void>;
  /** Lets names and routes lead to the workloads of all nodes. Call it after the features have started. */
  serve(): Promise<void>;
}

/** Connects this node's workloads with those of the other nodes. */
export function openNetwork(node: NodeContext, options: NetworkOptions): NetworkWing {
  const { config, settings, nodeId, stack, registry, log } = node;
  const { identity, proxy, networks, domainNetwork, scheduleClock } = options;
  const { cluster, manager, ports, discovery } = options;
  const { core, membership, network, records, hop, subnets, locks, members: { enrolled } } = cluster;
  const tunnel = options.tunnel && hop.port
    ? stack.add(
      new NodeTunnel({
        config: config.cluster,
        identity,
        host: () => membership.self.address.host,
        port: hop.port,
        tunnel: options.tunnel,
        networks,
        subnets,
        records,
        enrolled,
        core,
        onDeadNodes(ids) {
          ports.setDeadNodes(ids);
          discovery.setDeadNodes(ids);
          return isWithin(Promise.allSettled([manager.syncRoutes(), discovery.settled()]), HOLD_MS);
        },
        log,
      }),
    )
    : undefined;
  const certificates = stack.add(
    new Certificates({
      config,
      settings,
      nodeId,
      cluster,
      network,
      records,
      proxy,
      syncRoutes: () => manager.syncRoutes(),
      locks,
      domainNetwork,
      nowMs: scheduleClock,
      registry,
      log,
    }),
  );
  const setSiteSettings = () => {
    const { baseDomain, suspendedBaseDomain, hstsSeconds, trustedProxies } = settings.current;
    return proxy.setSiteSettings({ baseDomain, suspendedBaseDomain, hstsSeconds, trustedProxies });
  };
  stack.defer(settings.listen(setSiteSettings));
  // Before any route that opens a port to clients. A proxy that fails here is replaced by one with these settings.
  setSiteSettings().catch((error) =>
    log.error("cannot give the proxy its settings", { reason: reasonOf(error) })
  );
  const memberAddresses = stack.use(
    new MemberAddresses({
      nodeId,
      addresses: () => [
        ...options.addresses.read().addresses.map(({ cidr }) => cidr),
        membership.self.address.host,
        ...config.entry?.addresses ?? [],
      ],
      networks,
      proxy,
      subnets,
      records,
      enrolled,
      log,
    }),
  );
  const addressesChanged = async () => {
    if (ports.addressesChanged()) await manager.syncRoutes();
  };
  const resets = new Mutex();
  stack.defer(() => resets.waitForUnlock());
  const entry = stack.add(
    new Entry({
      config,
      nodeId,
      cluster,
      proxy,
      // Without its disk, a node learns no new revisions, so its routes become outdated.
      isHealthy: () =>
        (options.runtimeCheck.failure ?? tunnel?.failure ?? proxy.failure) === undefined &&
        !cluster.core.reads.conditions(nodeId).includes("disk"),
      isHome: options.later.isHome,
      hasRollout: options.later.hasRollout,
      startsHere: (port) =>
        manager.list().some(({ phase, health, spec }) =>
          (phase === "starting" || phase === "backing-off" || health?.status === "starting") &&
          spec.published.some((each) => overlap(each, port))
        ),
      tunnel,
      machineNetwork: () => options.addresses.read(),
      publish: options.later.onChange,
      onMoved(address, isAssigned) {
        if (!isAssigned) {
          resets.runExclusive(() => networks.resetClients(address)).catch((error) =>
            log.warn("cannot close the connections to a floating address", {
              address,
              reason: reasonOf(error),
            })
          );
        }
        return addressesChanged();
      },
      log,
    }),
  );
  return {
    entry,
    tunnel,
    discovery,
    domains: () => certificates.domains(),
    certificates,
    routes(own) {
      const { routes, ...published } = own;
      const served = core.routePlan.published();
      const changes = cluster.routes.changes(routes);
      return {
        ...published,
        served,
        changes: certificates.complete(changes, served),
      };
    },
    async followAddresses(addresses) {
      stack.use(await subnets.follow({ membership, events: cluster.events }));
      cluster.driver.input((nowMs) => core.beginServing(nowMs));
      // Disposed before the node leaves, so that the kernel keeps the ports of other nodes' workloads.
      stack.use(ports);
      for (const source of [addresses, subnets]) stack.defer(source.listen(addressesChanged));
      stack.defer(addresses.listen(() => memberAddresses.addressesChanged()));
      memberAddresses.addressesChanged();
    },
    async serve() {
      discovery.follow({ selfId: nodeId, core, subnets, joined: cluster.joined });
      await manager.syncRoutes();
      stack.defer(() => proxy.freeze?.());
      await proxy.commit?.(() => manager.syncRoutes());
      await entry.serve();
    },
  };
}
