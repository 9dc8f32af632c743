import type { RelayKeys } from "../../runtime/contract/relay.ts";
import type { KeyPair } from "../../runtime/deno/listeners.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { HopRefusal } from "./http_error.ts";
import type { ProxyLimits } from "./limits.ts";
import type { LookUp, NameTable } from "./names/table.ts";
import type { PathRule } from "./rules/path_rule.ts";
import type { AccessLogOptions } from "./telemetry/access_log.ts";
import type { RequestEntry } from "./telemetry/request_log.ts";
import type { ServiceRequests } from "./telemetry/service_requests.ts";

export interface ProxyOptions {
  /** Addresses that each host port listens on; `::` includes IPv4. */
  bindHosts: readonly string[];
  /** IPv4 address on which the name server for containers listens. Absent to run no name server. */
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
  /**
   * Whether the workload has no host names of its own. Requests then reach it only through the routing rules
   * of its service ({@linkcode Service.rules}).
   */
  isHidden?: boolean;
  /**
   * Whether the host names answer only clients on a node or in a private network, unless
   * {@linkcode SiteSettings.areUrlsPublic} is set. Never set together with `domains` or `ownsPort`.
   */
  isPrivate?: boolean;
  /** Whether `isPrivate` applies even if {@linkcode SiteSettings.areUrlsPublic} is set. */
  staysPrivate?: boolean;
  /**
   * Whether the workload or service was serving and is expected back. While there is no route, requests wait
   * instead of failing.
   */
  isSwitching?: boolean;
  /**
   * Whether the workload speaks HTTP/2 without TLS (h2c). If so, HTTP/2 connections are passed through, as gRPC requires; otherwise
   * they are converted to HTTP/1.1. HTTP/1.1 requests are never converted.
   */
  isHttp2?: boolean;
}

/** A workload's host names on a host port, and the upstreams that serve the workload. */
export interface Route extends Destination {
  /**
   * Time of the workload's last start on this node, milliseconds since the epoch. Within {@linkcode ProxyLimits.startTimeoutMs}
   * after the start, requests wait until the workload accepts connections. If absent, requests do not wait.
   */
  startedAtMs?: number;
  /**
   * Version of the passwords and allow lists of the workload's service, at most 64 hexadecimal digits. Absent
   * if it has neither. If another node forwards a request that it has checked against a different version,
   * this node rejects it, and that node must check it again.
   */
  protections?: string;
  upstream: Upstream;
  /**
   * Fallback upstreams, in order of preference. A request is retried on a fallback only if the previous
   * attempts cannot have had side effects.
   */
  fallbacks?: readonly Upstream[];
  /** Overrides {@linkcode ProxyLimits.responseTimeoutMs} for this route. */
  responseTimeoutMs?: number;
  /** Overrides {@linkcode ProxyLimits.idleTimeoutMs} for this route. */
  idleTimeoutMs?: number;
  /** Set on the route to the agent's listener for E2B's calls, which accepts only requests with this key. */
  proxyKey?: string;
  /** Set on the route to a sandbox of this node. The upstream is then the relay in the sandbox's helper. */
  sandbox?: RoutedSandbox;
}

export interface RoutedSandbox {
  /** The whole id, as in the sandbox's host names. */
  id: string;
  /** The token that each request must have; empty if the previews are public. */
  trafficToken: string;
  /** Whether the sandbox is paused, and a request does not resume it. */
  isPaused: boolean;
  keys: RelayKeys;
}

export type RelayedSandboxPort = Pick<RoutedSandbox, "id" | "keys"> & { port: number };

/**
 * A service with any number of replicas. Requests for the service's host names are distributed among the
 * replicas. The `id` of a service is not a host name. Each replica also has a separate route.
 */
export interface Service extends Destination {
  /**
   * Whether this service has low priority in conflicts: another workload or service with the same name,
   * domain or port gets the requests.
   */
  isStandby?: boolean;
  /** Whether to use sticky sessions: a cookie binds each client to one replica. */
  isSticky?: boolean;
  /**
   * Path rules of the service. If present, the service's aliases and domains reach the service only through
   * one of these rules.
   */
  rules?: readonly PathRule[];
  /** Replicas that receive requests. `id` is the workload id, `slot` the index of the replica within the service, from 1. */
  replicas: readonly { id: string; slot: number }[];
}

/**
 * A workload that is temporarily unavailable. Requests for the workload's host names get 503 instead of 404.
 */
export interface Outage extends Destination {
  /** Reason for the outage, visible to clients; completes the sentence "The workload …". */
  reason: string;
  /** Time of the next restart attempt, milliseconds since the epoch; absent if none is planned. */
  retryAtMs?: number;
  /** Whether the workload's node is unreachable. Another workload with the same name then takes over the host name. */
  isLost?: boolean;
}

/**
 * A set of routes that is replaced as a unit: the routes of one application, or of a single workload. A
 * service and its replicas are always in the same group.
 */
export interface RouteGroup {
  routes: readonly Route[];
  outages?: readonly Outage[];
  services?: readonly Service[];
}

/**
 * Route groups by key, each of which replaces the current group with the same key. An empty group removes the
 * current group.
 */
export type RouteChanges = ReadonlyMap<string, RouteGroup>;

export interface ListenOptions {
  /** Whether to serve only requests that other nodes forward. The proxy then has no listeners for clients. */
  isInternal?: boolean;
  /** Host ports that stay closed although they have routes. */
  closedPorts?: readonly number[];
}

export type ApplyOptions = Omit<RouteGroup, "routes"> & ListenOptions;

/**
 * An upstream that the proxy connects to directly: a container on this node, or a host port of a node that
 * runs the agent of the upstream Go project.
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
  /** Whether the port failed on only some addresses, and is open on the others. */
  isPartial?: boolean;
  /** Whether another socket is bound to the port. */
  isTaken?: boolean;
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
  /**
   * The workloads to relay to. Targets with different ids are replicas, and share the load. Targets with the
   * same id are instances of one workload, in order of preference.
   */
  targets: readonly RelayTarget[];
  /**
   * Set while the port's service is serving or temporarily unavailable, so that clients may wait for it.
   * Until `startsUntilMs` (milliseconds since the epoch), a newly started target may not be listening yet.
   */
  awaited?: { startsUntilMs: number };
}

/**
 * Configuration of the layer-4 relay. The relay serves the clients of published ports that the kernel cannot
 * forward: clients of ports with the PROXY protocol, and clients that use IPv6 or a loopback address.
 */
export interface RelayTable {
  published: readonly RelayedPort[];
  /**
   * Workloads of this node that accept relayed connections. Removing a workload closes the open connections
   * to it, so every running workload must stay in the table, even if it is unhealthy.
   */
  workloads: readonly { id: string; address: string }[];
  /**
   * Counter that increases whenever the node's addresses change. After each change, the UDP ports open
   * sockets for the new addresses.
   */
  addressChanges?: number;
}

/**
 * The source addresses from which the cluster's workloads can reach a proxy. Networks are in CIDR notation.
 */
export interface ClusterAddresses {
  /** IP addresses of this machine's interfaces. */
  own: readonly string[];
  /** All members, each with the node's IP addresses and the IPv4 subnets of the node's workloads. */
  nodes: readonly { addresses: readonly string[]; subnets: readonly string[] }[];
  /**
   * The address pools of workloads: the network from which new subnets are allocated, and the network of all
   * workloads' IPv6 addresses.
   */
  pools: readonly string[];
}

/** Certificate for the domains of workloads. */
export interface DomainCertificate {
  /** Host names in lower case. A wildcard such as `*.example.org` matches one label. */
  names: readonly string[];
  /** Certificate chain and private key, PEM. */
  cert: string;
  key: string;
  /** Domain to which all requests are redirected, such as `example.org` for `www.example.org`. */
  redirectTo?: string;
}

/** Activity of a workload on this node, counting both requests and relayed connections. */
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
   * Forwards the requests that {@linkcode hold} has held back for the workload at `address`, as soon as the
   * workload accepts connections. `to` is the workload's new address; absent if unchanged.
   */
  release(address: string, to?: string): Promise<void>;
  /**
   * Rejects the requests that are waiting for a sleeping workload with 503 and `reason`. New requests are
   * still held. `hop` is the kind of the refusal, and `asleep` by default.
   *
   * Without `reason`, this signals that the workload is stopping. Its requests are then routed again instead
   * of being rejected, until `release` is called.
   */
  refuse(address: string, reason?: string, hop?: HopRefusal): Promise<void>;
}

/**
 * Proxy of a node, for HTTP and for relayed connections of other protocols. The agent supplies the routes; the proxy itself does
 * not depend on gossip or containerd. Implemented by `Supervisor` in mod.ts, which the agent reaches through `ProxyClient`.
 */
export interface Proxy extends AsyncDisposable {
  readonly sleeping: SleepingWorkloads;
  /** Whether the previous agent's proxy was still serving when this agent started. */
  readonly wasAdopted?: boolean;
  /** Why a failed proxy process cannot be replaced. Undefined while a process is running. */
  readonly failure?: string;
  /**
   * How long the proxy would keep serving if the agent stopped now, in milliseconds. May be 0 or infinite.
   */
  readonly unattendedMs?: number;
  /**
   * Makes the proxy keep its current routes and ignore further changes. A stopping agent loses its view of
   * the cluster, and the proxy must keep the last complete view.
   */
  freeze?(): void;
  /**
   * Signals that the agent's view of the cluster is complete. Until then, a proxy that has outlived the
   * previous agent keeps serving the previous agent's state. `resync` is called whenever a proxy process has
   * received the whole state, to find and retry the ports that could not be opened.
   */
  commit?(resync: () => Promise<unknown>): Promise<void>;
  /** Replaces the certificate from {@linkcode ProxyOptions.tls}. No connection is refused or interrupted. */
  setDefaultCertificate(pair: KeyPair | undefined): Promise<void>;
  /**
   * Changes the route table. The cost depends only on the changed groups. Resolves once every worker serves
   * the new table, and the listeners were opened and closed to match. Ports of unavailable workloads stay
   * open, and requests in flight complete. Returns the ports that could not be opened, which do not affect
   * the other ports.
   */
  update(changes: RouteChanges, options?: ListenOptions): Promise<PortFailure[]>;
  /**
   * Replaces the whole route table with `routes`, and returns the ports that could not be opened. See
   * {@linkcode update} for partial changes.
   */
  apply(routes: readonly Route[], options?: ApplyOptions): Promise<PortFailure[]>;
  /**
   * Opens the listener of a host port before the port has a route, so that a port conflict is detected before
   * the container is created. Throws an Error with the port and the reason if the port cannot be opened. The
   * reservation lasts until it is released, or until `update` receives a route on the port.
   */
  reserve(hostPort: number): Promise<{ release(): Promise<void> }>;
  /**
   * Returns why a port cannot be published; empty if it can. Addresses on which the proxy already has the port
   * open are skipped.
   */
  checkPort(port: RelayPort): Promise<PortFailure[]>;
  /**
   * Replaces the relay table. Open connections continue, unless the workload was removed from `workloads`.
   * Returns the ports that could not be opened, which do not affect the other ports.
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
  /** Replaces the given parts of the name server's table. The DNS port opens when `clients` is first set. */
  setNames(change: Partial<NameTable>): Promise<void>;
  /** Resolves names for the name server's clients that have `domains`. While it is absent, their queries fail. */
  lookUp?: LookUp;
  /**
   * Replaces the addresses by which allow lists recognize workloads. Resolves once all workers use the new
   * addresses.
   */
  setClusterAddresses(addresses: ClusterAddresses): Promise<void>;
  /**
   * Replaces the site settings. Resolves once all workers use the new settings, which also apply to the next
   * request on an open connection.
   */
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
  /** Returns the client requests since the previous call, one entry per service. */
  takeServiceRequests(): Promise<ServiceRequests[]>;
  /** Returns the failed and slow client requests since the previous call, oldest first. */
  takeRequestLog(): Promise<RequestEntry[]>;
}

/**
 * A proxy that can hand its ports over to another proxy process of the same user without refusing a
 * connection. The methods are listed in the order in which a handover calls them.
 */
export interface ReplaceableProxy extends Proxy {
  /**
   * Called on the old proxy process during a handover. Allows the new process to open the name server's port
   * as well. Returns the TCP ports that are open, which the new process may also open.
   */
  offerPorts(): number[];
  /**
   * Called on the new proxy process with the TCP ports that the old proxy has open, so that they are not
   * mistaken for another program's ports. The new process gets all new connections to each port that it
   * opens.
   */
  inheritPorts(ports: readonly number[]): void;
  /** Called on the old proxy. Closes the published UDP ports, which cannot be shared. */
  closeUdpPorts(): Promise<void>;
  /**
   * Called on the old proxy. Closes all remaining ports, and resolves once no new request is accepted. Open
   * requests, WebSockets and relayed connections continue.
   */
  retire(): Promise<void>;
  /** Called on the new proxy, once the old proxy that it replaces has closed all ports. */
  ownPorts(): void;
  /** Reports whether any connection is open, or any DNS query is unanswered. */
  isBusy(): Promise<boolean>;
}

/**
 * The settings for all sites, which can change while the proxy runs. A new proxy starts with all settings
 * unset.
 */
export interface SiteSettings {
  /**
   * Base domain of the cluster. A workload is reachable at `<id or name>.<baseDomain>`, at the bare id or
   * name, and at the domains of the workload's routes. If absent, the first label of any host name can be an
   * id or name.
   */
  baseDomain?: string;
  /**
   * A base domain whose setting is quarantined because a revoked node wrote it. Names below this domain still
   * route to the workloads, unless a workload has the name as an explicit domain.
   */
  suspendedBaseDomain?: string;
  /** Whether the owner has set a base domain for visitors, which overrides {@linkcode Destination.isPrivate}. */
  areUrlsPublic?: boolean;
  /**
   * Which of E2B's host names the proxy serves below the base domain: `api` for the calls of the SDKs, and `previews`
   * for the ports of sandboxes. Absent for none.
   */
  e2bHosts?: readonly string[];
  /** `max-age` of Strict-Transport-Security (HSTS) for domains with a certificate, in seconds. Absent to disable HSTS. */
  hstsSeconds?: number;
  /**
   * Networks (CIDR) of trusted proxies, such as load balancers that terminate TLS. The `X-Forwarded-*` or
   * `Forwarded` headers from these proxies identify the client. The same headers from other clients are
   * replaced. None by default.
   *
   * The value `unknown` means that any peer may be such a proxy, but none is trusted. A request that names a
   * client in these headers then fails every allow list. Checking the peer's address instead would be unsafe,
   * because the list might contain the load balancer's address. Only a reported scheme of HTTPS is believed,
   * to avoid redirect loops.
   */
  trustedProxies?: readonly string[] | "unknown";
}

export interface ProxyStats {
  /** Number of finished requests by status class: "1xx" … "5xx". */
  requests: Record<string, number>;
  bytesIn: number;
  bytesOut: number;
  openConnections: number;
  /**
   * Number of requests that could not be delivered, and are waiting for a retry or for the response to a
   * retry.
   */
  waitingRequests: number;
  /** Number of client connections refused with 503 at the connection limit. */
  refusedConnections: number;
  /** Number of connections, streams from other nodes and UDP clients that were evicted from a full pool. */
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
  /** Number of unexpected exceptions, each of which aborted one connection. */
  faults: number;
  /**
   * Cumulative histogram of request durations: `counts[i]` requests took at most `bounds[i]` seconds. `count` is the total number
   * of requests, including those above the last bound.
   */
  duration: { bounds: readonly number[]; counts: number[]; count: number; sumSeconds: number };
}

/**
 * The credentials with which a proxy authenticates to the proxies of other nodes. They are not valid for any
 * other purpose.
 */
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
   * Keys that are derived from the gossip keys, in hexadecimal, with the primary key first. Present only in a
   * cluster without join tokens, in which knowing a gossip key makes a node a member. If the keys change, the
   * connections from other nodes are drained, so that those nodes prove their membership again.
   */
  keys?: readonly string[];
}

/** What a node needs for connections with the proxies of other nodes. */
export interface HopSettings extends HopCredentials {
  /**
   * Certificates of the members' proxies by node id, in PEM. Connections with any node or certificate that is
   * not listed are closed.
   */
  members: Readonly<Record<string, string>>;
  /**
   * An address that this node has just lost. Outgoing connections from this address are closed immediately,
   * rather than left to time out.
   */
  lostAddress?: string;
  /** Listen addresses for connections from other nodes; `::` includes IPv4. */
  bindHosts: readonly string[];
  /** Listen port for connections from other nodes (hop port). It may differ per node, so it is announced to the members. */
  port: number;
}

/**
 * Upstream for a workload on another node. The upstream is that node's proxy, which forwards only to local
 * containers, so a request takes at most one hop.
 */
export interface PeerUpstream {
  kind: "peer";
  /** Id of the node that runs the workload. */
  node: string;
  /** Address of the node. */
  hostname: string;
  /** Port on which the node's proxy accepts connections from other nodes (hop port). */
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
   * - `refused`: the other node does not accept this node as a member.
   */
  reason: "not-here" | "unreachable" | "refused";
  /** Details of why the request could not be delivered, for the log. */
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
