import type { KeyPair } from "../../../runtime/deno/listeners.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { NameTable } from "../names/table.ts";
import type { AccessLogOptions } from "../telemetry/access_log.ts";
import type { ListenOptions, Proxy, ProxyOptions, RouteGroup, StaleRoute } from "../types.ts";

/** Where the process sees its folder, which only root can change. */
export const OWN_DIRECTORY = "/agent";
/** Socket in that folder, on which an agent listens while it waits for the process. */
export const SOCKET_FILE = "socket";
/** File in that folder with the first content of the process's /proc/PID/stat. The process ends when the file is gone. */
export const STAT_FILE = "stat";

/** Time for which the proxy of a cluster's member serves without an agent, milliseconds. Its routes and protections grow old meanwhile. */
export const MAX_UNATTENDED_MS = 10 * 60_000;
/** Time for which a replaced process may finish its connections, milliseconds. */
export const MAX_RETIRED_MS = 60 * 60_000;

/** The options that a process keeps for its life. */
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

/** The methods of {@linkcode Proxy} whose last argument is all their state. These precede the routes when the state is restored. */
export const EARLY_SETTERS = ["setCertificates", "setClusterAddresses", "setSiteSettings"] as const;
/** Those that follow the routes, because they open ports. */
export const LATE_SETTERS = ["setChallenges", "applyRelays", "setHop"] as const;

export type Setter = (typeof EARLY_SETTERS | typeof LATE_SETTERS)[number];
export type Settings = { [Name in Setter]?: Parameters<Proxy[Name]>[0] };

/** All that a proxy needs to serve. */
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

/** What the process tells the agent. The agent's calls are the methods of `ProxyCalls`. */
export interface AgentCalls {
  log(level: keyof Log, message: string, fields?: Record<string, unknown>): void;
  /** Complete lines of the access log. */
  access(lines: string): void;
  stale(route: StaleRoute): void;
  /** A request waits for the sleeping workload with this address. */
  wanted(address: string): void;
  /** All open host ports for HTTP. */
  ports(ports: readonly number[]): void;
}
