import type { RelayTable, RelayTarget, Route, RouteChanges } from "../../../proxy/mod.ts";
import { UNGROUPED } from "../../../proxy/routing/route_groups.ts";
import type { PublishedMapping } from "../../../spec/ports.ts";

/** The ways to this node's workloads: routes for HTTP, and published ports for TCP and UDP. */
export interface OwnRoutes extends Partial<Pick<PortTable, "publishers" | "workloads">> {
  routes: readonly OwnRoute[];
}

/** The routes for HTTP that have changed since the previous update, and all published ports. No update may be skipped. */
export interface RouteUpdate extends Partial<Omit<PortTable, "httpPorts">> {
  changes: RouteChanges;
  /** See `ListenOptions`. */
  isInternal?: boolean;
}

/** Returns the update of a node that knows only its own workloads. */
export function withoutCluster({ routes, ...ports }: OwnRoutes): RouteUpdate {
  return { ...ports, changes: new Map([[UNGROUPED, { routes }]]) };
}

/** What determines the published ports of a node. */
export interface PortTable {
  /** Ports of all nodes' workloads, without overlaps; the same array until they change. Absent while the cluster is unknown. */
  served?: readonly ServedPort[];
  publishers: readonly Publisher[];
  /** Ports of the HTTP proxy. One is also published while an update changes its `app_protocol`. */
  httpPorts: ReadonlySet<number>;
  workloads: RelayTable["workloads"];
}

/** A published port with the workloads that are ready for its connections. */
export interface ServedPort extends PublishedMapping {
  targets: readonly (RelayTarget & { nodeId: string; isLocal: boolean })[];
  /** Whether new connections wait while there is no target, because its service has served and is expected back. */
  isSwitching?: boolean;
}

/** A workload of this node that has published ports and an address, whether it is ready or not. */
export interface Publisher {
  id: string;
  address: string;
  published: readonly PublishedMapping[];
}

/** A route to a container of this node. One that `isUnhealthy` yields to a healthy instance of its workload on another node. */
export type OwnRoute = Route & { isUnhealthy?: boolean };
