import type { KeyPair } from "../../../runtime/deno/listeners.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { LookUp, NameTable } from "../names/table.ts";
import type { AccessLogOptions } from "../telemetry/access_log.ts";
import type { ListenOptions, Proxy, ProxyOptions, RouteGroup, StaleRoute } from "../types.ts";

/** Path at which the sandboxed proxy process sees its directory, which only root can change. */
export const OWN_DIRECTORY = "/agent";
/**
 * Socket in the proxy process's directory, on which an agent listens while waiting for the process to
 * connect.
 */
export const SOCKET_FILE = "socket";
/**
 * File in the proxy process's directory with a copy of /proc/PID/stat from the process's start. The process
 * exits when the file is deleted.
 */
export const STAT_FILE = "stat";

/**
 * How long the proxy keeps serving without an agent in a cluster of several nodes, in milliseconds. The limit
 * exists because routes and protections become outdated meanwhile.
 */
export const MAX_UNATTENDED_MS = 10 * 60_000;
/** How long a replaced proxy process may keep serving open connections, in milliseconds. */
export const MAX_RETIRED_MS = 60 * 60_000;

/** The options that are fixed for the lifetime of a proxy process. */
export type FixedOptions =
  & Pick<
    ProxyOptions,
    | "bindHosts"
    | "nameServer"
    | "workers"
    | "openFiles"
    | "limits"
  >
  & { accessLog?: AccessLogOptions };

/**
 * The setter methods of {@linkcode Proxy} that are replayed before the routes, when a proxy's state is
 * restored. Each is called once, with its most recent argument.
 */
export const EARLY_SETTERS = ["setCertificates", "setClusterAddresses", "setSiteSettings"] as const;
/** Setter methods of {@linkcode Proxy} that are replayed after the routes, because they open ports. */
export const LATE_SETTERS = ["setChallenges", "applyRelays", "setHop"] as const;

export type Setter = (typeof EARLY_SETTERS | typeof LATE_SETTERS)[number];
export type Settings = { [Name in Setter]?: Parameters<Proxy[Name]>[0] };

/** The complete state that a proxy needs in order to serve. */
export interface ProxyState {
  groups: Map<string, RouteGroup>;
  listening: ListenOptions;
  settings: Settings;
  names: Partial<NameTable>;
  defaultCertificate?: KeyPair;
  /** Addresses of the sleeping workloads. */
  held: Set<string>;
}

/** Returns the state of a new proxy. */
export function emptyState(): ProxyState {
  const settings = {
    setCertificates: [],
    setChallenges: new Map(),
    applyRelays: { published: [], workloads: [] },
  };
  return { groups: new Map(), listening: {}, settings, names: {}, held: new Set() };
}

/**
 * The notifications and calls that the proxy process sends to the agent. The calls in the other direction are the
 * methods of `ProxyCalls`.
 */
export interface AgentCalls {
  log(level: keyof Log, message: string, fields?: Record<string, unknown>): void;
  /** Delivers complete lines of the access log. */
  access(lines: string): void;
  stale(route: StaleRoute): void;
  /** Reports that a request is waiting for the sleeping workload with this address. */
  wanted(address: string): void;
  /** Reports all host ports that are open for HTTP. */
  ports(ports: readonly number[]): void;
  lookUp: LookUp;
}
