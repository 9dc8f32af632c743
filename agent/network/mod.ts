/**
 * The network of workloads: published ports (ports/), private networks and DNS names (discovery/), the tunnel
 * to other nodes (tunnel/), TLS certificates for domains (certificates/), and the ingress, through which
 * clients find a live node (ingress/). No packet passes through this subsystem. It only writes the kernel's
 * rules and routes (runtime/network), and the tables of the proxy.
 */

import { Mutex } from "async-mutex";
import type { Changes } from "../../runtime/lib/changes.ts";
import { onFailure } from "../../runtime/lib/log.ts";
import type { Attachments } from "../../runtime/network/attachments.ts";
import type { HostNetwork } from "../../runtime/network/host_network.ts";
import type { Tunnel } from "../../runtime/network/tunnel/contract.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import type { OwnRoutes, RouteUpdate } from "../cluster/core/routing/route_set.ts";
import { isWithin } from "../proxy/io/deadlines.ts";
import type { Proxy } from "../proxy/types.ts";
import { exclusivePorts, overlap } from "../spec/ports.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import { type NodeContext, requireOpen } from "../subsystem.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { DomainNetwork } from "./certificates/domain_check.ts";
import { Certificates, type CertificatesOptions } from "./certificates/mod.ts";
import { type ContainmentOptions, ScopeContainment } from "./containment.ts";
import { DomainLookups } from "./discovery/domain_lookups.ts";
import { upstreamServers } from "./discovery/node_resolvers.ts";
import { type DiscoveryOptions, openDiscovery } from "./discovery/mod.ts";
import type { PrivateNetworks } from "./discovery/private_networks.ts";
import { Ingress, type IngressOptions } from "./ingress/mod.ts";
import { openPortAccess } from "./ports/access/mod.ts";
import type { PortAccessRecorder } from "./ports/access/recorder.ts";
import { openPorts, type PublishedPorts } from "./ports/mod.ts";
import { addressesOfMember, MemberAddresses } from "./member_addresses.ts";
import { NodeTunnel, type NodeTunnelOptions } from "./tunnel/mod.ts";

/**
 * After a node dies, connections to its workloads are refused, except that the firewall holds back those to
 * workloads which will fail over. This is how long to wait for those firewall rules before starting to refuse
 * connections, in milliseconds.
 */
const HOLD_MS = 2_000;

export interface HostPortsOptions {
  proxy: Proxy;
  networks: Pick<HostNetwork, "ports">;
  later: {
    readonly cluster?: {
      subnets: { isAddressOf(nodeId: string, address: string): boolean; readonly claimed: readonly string[] };
      /** Returns the port for requests from the proxies of other nodes, or undefined until that port is open. */
      hopPort(): number | undefined;
    };
  };
}

/**
 * Opens the published ports of this machine. The ports stay as the previous agent left them until this node
 * starts serving clients.
 */
export function openHostPorts({ config }: NodeContext, options: HostPortsOptions): PublishedPorts {
  const { proxy, networks, later } = options;
  // Ports are forwarded only once the cluster provides their routes.
  const subnets = () => requireOpen(later.cluster, "cluster").subnets;
  return openPorts(config, {
    proxy,
    kernel: networks.ports,
    hopPort: () => later.cluster?.hopPort(),
    isAddressOf: (nodeId, address) => subnets().isAddressOf(nodeId, address),
    nodeSubnets: () => subnets().claimed,
  });
}

/**
 * Restores the private networks of the adopted workloads, so that the workloads can find each other before
 * this node has joined the cluster. From then on, the domains in their egress rules resolve too.
 */
export async function openPrivateNetworks(
  { config, stack, log }: NodeContext,
  { networks, attachments, proxy, manager }:
    & Pick<NetworkOptions, "proxy" | "manager">
    & { networks: DiscoveryOptions["networks"]; attachments: Pick<Attachments, "openAddresses"> },
): Promise<PrivateNetworks> {
  const servers = () => upstreamServers(config.dns);
  const lookups = stack.use(new DomainLookups({ manager, attachments, servers, log }));
  lookups.start();
  proxy.lookUp = (client, name) => lookups.lookUp(client, name);
  return stack.use(await openDiscovery({ config, networks, proxy, manager, log }));
}

export interface NetworkOptions {
  identity: NodeIdentity;
  proxy: Proxy;
  networks:
    & NodeTunnelOptions["networks"]
    & Pick<HostNetwork, "gateway" | "readFirewall" | "resetClients" | "setClusterNetworks" | "setHostAccess">;
  /** The tunnel to the other nodes. Absent if the nodes share one network. */
  tunnel?: Tunnel;
  domainNetwork: DomainNetwork;
  /** Clock for scheduling certificate renewals, in milliseconds since the epoch. */
  scheduleClock: () => number;
  cluster: ClusterSubsystem;
  apps: CertificatesOptions["apps"] & ContainmentOptions["apps"];
  manager: WorkloadManager;
  ports: PublishedPorts;
  discovery: PrivateNetworks;
  /** `failure` is the reason why this node cannot start containers. */
  runtimeCheck: { readonly failure: string | undefined };
  addresses: { read: IngressOptions["machineNetwork"] };
  /** Callbacks into subsystems that are opened later. `onChange` publishes this node's state. */
  later: { onChange: () => void } & Pick<IngressOptions, "isHome" | "hasRollout">;
}

export interface NetworkSubsystem {
  entry: Ingress;
  tunnel: NodeTunnel | undefined;
  discovery: PrivateNetworks;
  portAccess: PortAccessRecorder;
  containment: Pick<ScopeContainment, "of">;
  /** Returns the domains that have routes. */
  domains(): ReadonlySet<string>;
  certificates: Pick<Certificates, "statuses">;
  /**
   * Combines this node's routes (`own`) with the routes to the workloads of all other nodes, and adds HTTPS
   * where there is a certificate.
   */
  routes(own: OwnRoutes): RouteUpdate;
  /**
   * Keeps the published ports in sync with this machine's addresses and the subnets of all nodes. Call this
   * after the node has joined the cluster.
   */
  followAddresses(addresses: { changes: Changes }): Promise<void>;
  /**
   * Starts routing DNS names and requests to the workloads of all nodes. Call this after the features have
   * started.
   */
  serve(): Promise<void>;
}

/** Connects this node's workloads with those of the other nodes. */
export function openNetwork(node: NodeContext, options: NetworkOptions): NetworkSubsystem {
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
      apps: options.apps,
      network,
      records,
      proxy,
      syncRoutes: () => manager.syncRoutes(),
      locks,
      domainNetwork,
      addressesOf: (id) => addressesOfMember(records, id),
      nowMs: scheduleClock,
      registry,
      log,
    }),
  );
  const setSiteSettings = () => {
    const { baseDomain, suspendedBaseDomain, areUrlsPublic, hstsSeconds, trustedProxies } = settings.current;
    return proxy.setSiteSettings({
      baseDomain,
      suspendedBaseDomain,
      areUrlsPublic,
      e2bHosts: settings.current.e2bHosts,
      hstsSeconds,
      trustedProxies,
    });
  };
  stack.defer(settings.listen(setSiteSettings));
  // Send the base domain, HSTS and trusted proxy settings to the proxy before any route opens a port to
  // clients. If the proxy process fails here, its replacement starts with these settings.
  setSiteSettings().catch(onFailure(log).error("cannot give the proxy its settings"));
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
  const portAccess = stack.add(openPortAccess({
    nodeId,
    dataDir: config.dataDir,
    localPorts: () => manager.list().flatMap(({ record }) => exclusivePorts(record.request)),
    core,
    records,
    network,
    networks,
    interfaces: () => Deno.networkInterfaces(),
    floatingAddresses: config.entry?.addresses ?? [],
    syncRoutes: () => manager.syncRoutes(),
    log,
  }));
  const addressesChanged = async () => {
    if (ports.addressesChanged()) await manager.syncRoutes();
  };
  const resets = new Mutex();
  stack.defer(() => resets.waitForUnlock());
  const entry = stack.add(
    new Ingress({
      config,
      nodeId,
      cluster,
      proxy,
      // A disk fault counts as unhealthy, because the node then cannot store new revisions, and its routes
      // become outdated.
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
          resets.runExclusive(() => networks.resetClients(address)).catch(
            onFailure(log).warn("cannot close the connections to a floating address", { address }),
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
    portAccess: portAccess.recorder,
    containment: stack.add(
      new ScopeContainment({ records, apps: options.apps, manager, portAccess, networks, log }),
    ),
    domains: () => certificates.domains(),
    certificates,
    routes(own) {
      const { routes, ...published } = own;
      const served = core.routePlan.published();
      ports.setClosures(portAccess.closures());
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
      // Disposing `ports` freezes the kernel's forwarding rules. That must happen before the node leaves the
      // cluster, because leaving would otherwise remove the rules for the ports of other nodes' workloads.
      stack.use(ports);
      stack.use(addresses.changes.listen(addressesChanged));
      stack.defer(subnets.listen(addressesChanged));
      stack.use(addresses.changes.listen(() => memberAddresses.addressesChanged()));
      memberAddresses.addressesChanged();
    },
    async serve() {
      discovery.follow({ selfId: nodeId, core, subnets, joined: cluster.joined, changes: cluster.changes });
      await manager.syncRoutes();
      stack.defer(() => proxy.freeze?.());
      await proxy.commit?.(() => manager.syncRoutes());
      await entry.serve();
    },
  };
}
