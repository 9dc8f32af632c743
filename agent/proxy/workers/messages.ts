import type { ProxyLimits } from "../limits.ts";
import type { AccessLogOptions } from "../telemetry/access_log.ts";
import type { Notice } from "../telemetry/notices.ts";
import type { SiteOptions, TlsCertificates } from "../tls/sites.ts";
import type {
  HopSettings,
  Outage,
  PortFailure,
  ProxyStats,
  RelayTable,
  Route,
  Service,
  StaleRoute,
  WorkloadActivity,
  WorkloadRequests,
} from "../types.ts";

/** Command to hold, forward or reject requests for a workload of this node, see {@linkcode SleepingWorkloads}. */
export type SleepChange =
  | { kind: "hold" }
  | { kind: "release"; to: string }
  | { kind: "refuse"; reason: string };

/** Requests from the supervisor to a worker. Each reply has the `id` of its request. */
export type WorkerRequest =
  | {
    type: "start";
    id: number;
    limits: ProxyLimits;
    http2: boolean;
    sites: SiteOptions;
    bindHosts: readonly string[];
    baseDomain?: string;
    trustedProxies: readonly string[];
    workers: number;
    accessLog?: AccessLogOptions;
  }
  | {
    type: "apply";
    id: number;
    routes: readonly Route[];
    outages: readonly Outage[];
    services: readonly Service[];
    ports: readonly number[];
  }
  /** Replaces the TLS listeners. The replaced ones stay open until `closeReplaced`. */
  | { type: "certificates"; id: number; certificates: TlsCertificates }
  | { type: "closeReplaced"; id: number }
  | { type: "challenges"; id: number; challenges: ReadonlyMap<string, string> }
  | { type: "relay"; id: number; table: RelayTable }
  /**
   * Sets this node's identity for connections to other nodes, and opens the hop port for connections from them. If the port cannot
   * be opened, the previous identity stays in use.
   */
  | { type: "hop"; id: number; identity: HopSettings; fingerprint: string }
  /**
   * Holds, forwards or rejects the requests for a workload, according to `change`. Without `change`, only queries the workload's
   * activity. The reply contains the number of requests in progress and the idle time.
   */
  | { type: "sleep"; id: number; address: string; change?: SleepChange }
  /** Waits up to `timeoutMs` for the in-flight requests to the workload at an address. */
  | { type: "drain"; id: number; address: string; timeoutMs: number }
  | { type: "stats"; id: number }
  | { type: "requests"; id: number }
  /**
   * Closes the listeners, waits up to the grace period for requests in flight, then closes all connections.
   */
  | { type: "stop"; id: number };

/** Unsolicited messages from a worker. */
export type WorkerNews = { type: "stale"; route: StaleRoute } | { type: "notice"; notice: Notice } | {
  type: "access";
  /** Complete lines of the access log. */
  lines: string;
} | {
  /** A TLS listener has reached {@linkcode ProxyLimits.maxServerNames}. */
  type: "crowded";
} | {
  /** A request has arrived for the sleeping workload with this address, so the agent must wake the workload. */
  type: "wanted";
  address: string;
};

/** A worker's reply to a {@linkcode WorkerRequest}. */
export type WorkerReply =
  | { type: "done"; id: number; failures: PortFailure[] }
  | { type: "use"; id: number; use: WorkloadActivity }
  | { type: "stats"; id: number; stats: ProxyStats }
  | { type: "requests"; id: number; workloads: WorkloadRequests[] };
