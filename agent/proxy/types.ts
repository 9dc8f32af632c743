import type { KeyPair } from "../../runtime/deno/listeners.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { ProxyLimits } from "./limits.ts";
import type { NameTable } from "./names/table.ts";
import type { PathRule } from "./rules/path_rule.ts";
import type { AccessLogOptions } from "./telemetry/access_log.ts";

export interface ProxyOptions {
  /** Addresses that each host port listens on; `::` includes IPv4. */
  bindHosts: readonly string[];
  /** IPv4 address on which the name server of containers listens; absent for none. */
  nameServer?: string;
  /** Number of worker threads, at least 1. No more than 64 are started. */
  workers: number;
  /**
   * Certificate and key for HTTPS on all host ports except `plainPorts`; reloaded when the files change. If absent, all host ports
   * except `httpsPort` serve plain HTTP.
   */
  tls?: { certFile: string; keyFile: string };
  /** Host ports without TLS; `PLAIN_HTTP_PORT` by default. */
  plainPorts?: readonly number[];
  /** Host port that serves TLS if any domain has a certificate, even without `tls`; `HTTPS_PORT` by default. */
  httpsPort?: number;
  /** Access log; absent if requests are not logged. `write` receives complete lines. */
  accessLog?: AccessLogOptions & { write(lines: string): void };
  limits?: Partial<ProxyLimits>;
  /** Number of files that the process may open, which bounds {@linkcode ProxyLimits.maxTotal}; unlimited by default. */
  openFiles?: number;
  log: Log;
  /**
   * Called when a request fails because of a stale route: the node in the route cannot serve the workload. Each worker reports the
   * same route, node and reason at most once per second.
   */
  onStale?: (route: StaleRoute) => void;
  /** Called with all open host ports after each change. */
  onPorts?: (ports: readonly number[]) => void;
  /** Polling interval of the certificate files, milliseconds. */
  tlsPollMs?: number;
  /** Starts a worker thread; for tests. */
  createWorker?: () => Worker;
}

/** Host names of a workload or service on a host port. */
export interface Destination {
  /** Workload id. Requests go to the workload if the first label of their host name is this id. */
  id: string;
  /** Names that can be used instead of the id: the workload's name, if it has one. */
  aliases: readonly string[];
  /** Full host names of the workload, such as `shop.example.org`. */
  domains?: readonly string[];
  /** Creation time, milliseconds since the epoch. If several workloads claim a domain, the oldest gets it. */
  createdAtMs?: number;
  hostPort: number;
  /**
   * Whether the workload or service is the catch-all target of the host port: it also receives requests for host names that no
   * other workload or service has. The proxy then serves plain HTTP on the port.
   */
  ownsPort?: boolean;
  /** Whether the workload has no host names of its own, so that only the {@linkcode Service.rules} lead to it. */
  isHidden?: boolean;
  /**
   * Whether the workload or service was serving and is expected back. While it has no route, requests wait for it.
   */
  isSwitching?: boolean;
  /**
   * Whether the workload speaks HTTP/2 without TLS (h2c). If so, HTTP/2 connections are passed through, as gRPC requires; otherwise
   * they are converted to HTTP/1.1. HTTP/1.1 requests are never converted.
   */
  isHttp2?: boolean;
}

/** A workload's host names on a host port, and the upstreams that serve it. */
export interface Route extends Destination {
  /**
   * Time of the workload's last start on this node, milliseconds since the epoch. Within {@linkcode ProxyLimits.startTimeoutMs}
   * after the start, requests wait until the workload accepts connections. If absent, requests do not wait.
   */
  startedAtMs?: number;
  /**
   * Version of the protections of the workload's service, at most 64 hexadecimal digits; absent if it has none. Requests that another
   * node has admitted under another version are returned to it.
   */
  protections?: string;
  upstream: Upstream;
  /**
   * Fallback upstreams, in order of preference. A request is retried on them only if the previous attempts cannot have had side
   * effects.
   */
  fallbacks?: readonly Upstream[];
  /** Overrides {@linkcode ProxyLimits.responseTimeoutMs} for this route. */
  responseTimeoutMs?: number;
  /** Overrides {@linkcode ProxyLimits.idleTimeoutMs} for this route. */
  idleTimeoutMs?: number;
}

/**
 * A service with any number of replicas. Requests for its host names are distributed among them. The `id` of a service is not a
 * host name. Each replica also has a route of its own.
 */
export interface Service extends Destination {
  /** Whether other workloads and services with the same name, domain or port take precedence over the service. */
  isStandby?: boolean;
  /** Whether to use sticky sessions: a cookie binds each client to one replica. */
  isSticky?: boolean;
  /** If present, these are the only ways to the service: its aliases and domains lead to it only by one of them. */
  rules?: readonly PathRule[];
  /** Replicas that receive requests. `id` is the workload id, `slot` the index of the replica within the service, from 1. */
  replicas: readonly { id: string; slot: number }[];
}

/** A workload that is temporarily unavailable: its host names get 503 instead of 404. */
export interface Outage extends Destination {
  /** Reason for the outage, visible to clients; completes the sentence "The workload …". */
  reason: string;
  /** Time of the next restart attempt, milliseconds since the epoch; absent if none is planned. */
  retryAtMs?: number;
  /** Whether the workload's node is unreachable. Another workload with the same name then takes over the host name. */
  isLost?: boolean;
}

/** The routes that change together: those of an application, or of a single workload. A service has its replicas in its own group. */
export interface RouteGroup {
  routes: readonly Route[];
  outages?: readonly Outage[];
  services?: readonly Service[];
}

/** The groups that replace those with the same keys. An empty group removes one. */
export type RouteChanges = ReadonlyMap<string, RouteGroup>;

export interface ListenOptions {
  /** Whether to serve only requests that other nodes forward. The proxy then has no listeners for clients. */
  isInternal?: boolean;
  /** Host ports that stay closed although they have routes. */
  closedPorts?: readonly number[];
}

export type ApplyOptions = Omit<RouteGroup, "routes"> & ListenOptions;

/**
 * An upstream that the proxy connects to directly: a container on this node, or a host port of a node that runs the original agent,
 * written in Go.
 */
export interface LocalUpstream {
  kind: "tcp";
  hostname: string;
  port: number;
}

export type Upstream = LocalUpstream | PeerUpstream;

/** A TCP or UDP port of this node. */
export interface RelayPort {
  hostPort: number;
  protocol: "tcp" | "udp";
  /** Listen addresses; {@linkcode ProxyOptions.bindHosts} by default. */
  hosts?: readonly string[];
}

/** A host port that the proxy could not open. */
export interface PortFailure {
  hostPort: number;
  /** Protocol of the port; TCP if absent. */
  protocol?: "tcp" | "udp";
  reason: string;
  /** Whether the port is open on other addresses. */
  isPartial?: boolean;
}

/** A workload as the target of relayed connections. */
export interface RelayTarget {
  id: string;
  /** IPv4 address of the workload, on this node or behind the tunnel. */
  address: string;
  /** Whether the workload may be asleep, so that a connection attempt may take {@linkcode ProxyLimits.wakeTimeoutMs}. */
  canSleep?: boolean;
}

/** A published port on which the proxy listens. */
export interface RelayedPort extends RelayPort {
  /** Port that the workloads listen on. */
  port: number;
  /** Whether each TCP connection to a workload begins with a header of the PROXY protocol, version 2. */
  hasProxyProtocol?: boolean;
  /** Targets with different ids are replicas and share the load. Those with the same id are instances, in order of preference. */
  targets: readonly RelayTarget[];
  /** Set while its service serves or is switching. Until `startsUntilMs` (since the epoch), a target may not listen yet. */
  awaited?: { startsUntilMs: number };
}

/**
 * Configuration of the layer-4 relay. It serves the clients of published ports that the kernel cannot forward: those of ports with
 * the PROXY protocol, and those that use IPv6 or a loopback address.
 */
export interface RelayTable {
  published: readonly RelayedPort[];
  /**
   * Workloads of this node that accept relayed connections. Removing a workload closes its open connections, so every running
   * workload must stay in the table, even if it is unhealthy.
   */
  workloads: readonly { id: string; address: string }[];
  /** Number of changes of the node's addresses. After each, UDP ports open sockets for the new ones. */
  addressChanges?: number;
}

/** The addresses under which the cluster's workloads can reach a proxy. Networks are in CIDR notation. */
export interface ClusterAddresses {
  /** IP addresses of this machine's interfaces. */
  own: readonly string[];
  /** All members, with their IP addresses and the IPv4 subnets of their workloads. */
  nodes: readonly { addresses: readonly string[]; subnets: readonly string[] }[];
  /** The network from which new subnets are taken, and that of all workloads' IPv6 addresses. */
  pools: readonly string[];
}

/** Certificate for the domains of workloads. */
export interface DomainCertificate {
  /** Host names in lower case; `*.example.org` covers one label. */
  names: readonly string[];
  /** Certificate chain and private key, PEM. */
  cert: string;
  key: string;
  /** Domain to which all requests are redirected, such as `example.org` for `www.example.org`. */
  redirectTo?: string;
}

/** Activity of a workload on this node: its requests and relayed connections. */
export interface WorkloadActivity {
  /** Number of requests and connections in progress. */
  inUse: number;
  /**
   * Time since the last request or connection ended, in milliseconds. If there was none, the time since a worker first saw the
   * workload.
   */
  idleMs: number;
}

/** Controls requests and relayed connections to sleeping workloads of this node, which are identified by IP address. */
export interface SleepingWorkloads {
  use(address: string): Promise<WorkloadActivity>;
  /**
   * Holds new requests for a workload until `release` or `refuse` is called. In each worker, the first held request triggers
   * `onRequest`. Returns the workload's current activity.
   */
  hold(address: string, onRequest: () => void): Promise<WorkloadActivity>;
  /**
   * Forwards the held requests as soon as the workload accepts connections. `to` is the workload's new address; absent if
   * unchanged.
   */
  release(address: string, to?: string): Promise<void>;
  /** Rejects the held requests with 503, and holds new ones again. Without a reason, all are routed anew until the release. */
  refuse(address: string, reason?: string): Promise<void>;
}

/**
 * Proxy of a node, for HTTP and for relayed connections of other protocols. The agent supplies the routes; the proxy itself does
 * not depend on gossip or containerd. Implemented by `Supervisor` in mod.ts, which the agent reaches through `ProxyClient`.
 */
export interface Proxy extends AsyncDisposable {
  readonly sleeping: SleepingWorkloads;
  /** Whether a proxy of the previous agent was still serving when this one started. */
  readonly wasAdopted?: boolean;
  /** Why no process can be started in place of one that has failed; undefined while one runs. */
  readonly failure?: string;
  /** Time for which it would go on serving if the agent stopped now, milliseconds; may be 0 or infinite. */
  readonly unattendedMs?: number;
  /** Ignores further changes. An agent that stops loses its view of the cluster, and the proxy must keep the last complete one. */
  freeze?(): void;
  /**
   * Says that the agent's view is complete. Until then, a proxy that has outlived the last agent serves what that one gave it. `resync` is
   * called whenever a process has got the whole state, to find and retry the ports that it could not open.
   */
  commit?(resync: () => Promise<unknown>): Promise<void>;
  /** Replaces the certificate of {@linkcode ProxyOptions.tls}. No connection is refused or cut. */
  setDefaultCertificate(pair: KeyPair | undefined): Promise<void>;
  /**
   * Changes the route table, at the cost of the changed groups. Resolves once every worker serves the new table, and the listeners were opened and closed to match
   * it. Ports of unavailable workloads stay open. Requests in flight complete. Returns the ports that could not be opened; they do
   * not affect the others.
   */
  update(changes: RouteChanges, options?: ListenOptions): Promise<PortFailure[]>;
  /** Like {@linkcode update}, for a table that consists of one group. */
  apply(routes: readonly Route[], options?: ApplyOptions): Promise<PortFailure[]>;
  /**
   * Opens the listener of a host port before its first route, so that a port conflict is detected before the container is created.
   * Throws an Error with port and reason if the port cannot be opened. The reservation ends when it is released or when `update`
   * receives a route on the port.
   */
  reserve(hostPort: number): Promise<{ release(): Promise<void> }>;
  /** Throws an Error with port and reason if a port cannot be published. Addresses on which it is open are skipped. */
  checkPort(port: RelayPort): Promise<void>;
  /**
   * Replaces the relay table. Open connections continue, except those to workloads that were removed from `workloads`. Returns the
   * ports that could not be opened; they do not affect the others.
   */
  applyRelays(table: RelayTable): Promise<PortFailure[]>;
  /**
   * Waits up to `timeoutMs` for the in-flight requests to the workload at an address. Call it after the workload's routes were
   * removed. Does not wait for WebSockets, event streams and connections for protocols other than HTTP, because they may never
   * end.
   */
  drain(address: string, timeoutMs: number): Promise<void>;
  /**
   * Replaces the certificates of domains. Resolves once all listeners use them; no connection is refused or cut. Concurrent calls
   * are coalesced into one replacement of the listeners.
   */
  setCertificates(certificates: readonly DomainCertificate[]): Promise<void>;
  /**
   * Replaces the responses to ACME HTTP-01 challenges, by token (RFC 8555 §8.3). Keeps the ports without TLS open as long as there
   * are challenges. Resolves once all workers use the new responses. Returns the ports that could not be opened.
   */
  setChallenges(challenges: ReadonlyMap<string, string>): Promise<PortFailure[]>;
  /** Replaces the given parts of the name server's table. Its port opens with the first `clients`. */
  setNames(change: Partial<NameTable>): Promise<void>;
  /** Replaces the addresses by which allow lists recognize workloads. Resolves once all workers use them. */
  setClusterAddresses(addresses: ClusterAddresses): Promise<void>;
  /** Replaces the settings. Resolves once all workers use them, also for the next request on an open connection. */
  setSiteSettings(settings: SiteSettings): Promise<void>;
  /**
   * Sets or replaces this node's identity for connections between nodes. If the port cannot be opened, throws an Error that
   * names it, and the previous identity stays in use.
   */
  setHop(identity: HopSettings): Promise<void>;
  /** Returns the proxy's counters, summed over all workers since the start. */
  stats(): Promise<ProxyStats>;
  /**
   * Returns the counters of client requests, one entry per workload and worker. A worker's counters restart at zero after a crash.
   */
  requests(): Promise<WorkloadRequests[]>;
}

/** A proxy that can pass its ports to another one of the same user without refusing a connection. The methods are in their order. */
export interface ReplaceableProxy extends Proxy {
  /** Lets a successor open the name server's port. Returns the open TCP ports, which it can open too. */
  offerPorts(): number[];
  /** Tells the successor which TCP ports are not taken by another program. It gets all new connections to those that it opens. */
  inheritPorts(ports: readonly number[]): void;
  /** Closes the published UDP ports, which cannot be shared. */
  closeUdpPorts(): Promise<void>;
  /** Closes all other ports, and resolves once no new request is accepted. Requests, WebSockets and relayed connections go on. */
  retire(): Promise<void>;
  /** Tells the successor that it has all ports to itself. */
  ownPorts(): void;
  /** Reports whether a connection is open, or a name query unanswered. */
  isBusy(): Promise<boolean>;
}

/** The settings for all sites, which can change while the proxy runs. A new proxy has none. */
export interface SiteSettings {
  /**
   * Domain of the cluster. Workloads answer at `<id or name>.<baseDomain>`, at the bare id or name, and at the domains of their
   * routes. If absent, the first label of any host name can be an id or name.
   */
  baseDomain?: string;
  /** A base domain that is no longer in force. Its names still lead visitors to their workloads, unless one is a workload's domain. */
  suspendedBaseDomain?: string;
  /** `max-age` of Strict-Transport-Security (HSTS) for domains with a certificate, in seconds. Absent to disable HSTS. */
  hstsSeconds?: number;
  /**
   * Networks (CIDR) of trusted proxies, such as load balancers that terminate TLS. Their `X-Forwarded-*` or `Forwarded` headers identify
   * the client; the same headers from other clients are replaced. None by default.
   *
   * With `unknown`, any peer may be such a proxy, and none is trusted. A request that names a client then passes no list of allowed
   * addresses, which might contain the proxy's own. Only a claim of HTTPS is believed, so that no visitor is redirected in a circle.
   */
  trustedProxies?: readonly string[] | "unknown";
}

export interface ProxyStats {
  /** Number of finished requests by status class: "1xx" … "5xx". */
  requests: Record<string, number>;
  bytesIn: number;
  bytesOut: number;
  openConnections: number;
  /** Number of requests that could not be delivered, and wait for another attempt or its response. */
  waitingRequests: number;
  /** Number of client connections refused with 503 at the connection limit. */
  refusedConnections: number;
  /** Number of connections, streams of other nodes and UDP clients that were closed to make room for others. */
  evictedConnections: number;
  /** Number of client connections in a protocol that the port does not serve, such as TLS on a plain HTTP port. */
  unrecognizedConnections: number;
  /**
   * Number of TLS connections that were closed forcibly, without waiting for a pending handshake or write. Includes connections
   * from other nodes.
   */
  cutConnections: number;
  /**
   * Number of requests forwarded between nodes: `sent` to other nodes' proxies and `received` from them. `refused` is the number of
   * connections and streams from other nodes that exceeded a limit or failed authentication.
   */
  hops: { sent: number; received: number; refused: number };
  /**
   * Counters of relayed TCP connections and UDP clients. `open` is the current number, `refused` counts those above the limit, and
   * `failed` counts failed attempts to connect to a workload.
   */
  relays: { open: number; refused: number; failed: number };
  /** Number of unexpected exceptions; each ended one connection. */
  faults: number;
  /**
   * Cumulative histogram of request durations: `counts[i]` requests took at most `bounds[i]` seconds. `count` is the total number
   * of requests, including those above the last bound.
   */
  duration: { bounds: readonly number[]; counts: number[]; count: number; sumSeconds: number };
}

/** What a proxy shows to the proxies of other nodes. It is good for nothing else. */
export interface HopCredentials {
  /** Id of this node. */
  node: string;
  /**
   * The proxy's own certificate and key, PEM. Requirements for the certificate:
   *
   * - It is self-signed, version 3, and no CA (`CA:FALSE`, or no basic constraints).
   * - It has `HOP_SERVER_NAME` as a DNS subject alternative name.
   * - Its validity period tolerates a clock skew of years.
   */
  certificate: { cert: string; key: string };
  /**
   * Keys that are derived from the gossip keys, hexadecimal, the primary first. Only in a cluster without enrolment, where those alone
   * make a node a member. If they change, the connections from other nodes are drained, so that these prove their membership again.
   */
  keys?: readonly string[];
}

/** What a node needs for connections with the proxies of other nodes. */
export interface HopSettings extends HopCredentials {
  /** Certificates of the members' proxies by node id, PEM. Connections with other nodes or certificates are closed. */
  members: Readonly<Record<string, string>>;
  /** Address that this node has just lost. Its outgoing connections from there are closed, instead of waiting for their timeout. */
  lostAddress?: string;
  /** Listen addresses for connections from other nodes; `::` includes IPv4. */
  bindHosts: readonly string[];
  /** Listen port for connections from other nodes (hop port). It may differ per node, so it is announced to the members. */
  port: number;
}

/**
 * Upstream for a workload on another node: the proxy of that node, which forwards to local containers only. A
 * request therefore takes at most one hop.
 */
export interface PeerUpstream {
  kind: "peer";
  /** Id of the node that runs the workload. */
  node: string;
  /** Address of the node. */
  hostname: string;
  /** Hop port of the node. */
  port: number;
}

/** Report of a stale route: the workload could not be reached through the node in the route. */
export interface StaleRoute {
  id: string;
  hostPort: number;
  /** The node that the request was sent to. */
  node: string;
  /**
   * Cause of the failure:
   *
   * - `not-here`: the node does not run the workload.
   * - `unreachable`: the node cannot be reached, or cannot reach the workload.
   * - `refused`: the node does not take this one for a member.
   */
  reason: "not-here" | "unreachable" | "refused";
  /** Detail for the log. */
  detail: string;
}

/** Counters of the client requests that this node's proxy has served for a workload. */
export interface WorkloadRequests {
  id: string;
  count: number;
  /** Number of responses with status 500 or higher. */
  errors: number;
  /** Histogram of request durations, see `percentileMs`. */
  durations: Uint32Array;
}

/** Part of {@linkcode Proxy} for connections to the proxies of other nodes. */
export type HopEnd = Pick<Proxy, "setHop">;
