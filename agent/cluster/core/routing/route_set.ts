import type { RelayTable, RelayTarget, Route, RouteChanges } from "../../../proxy/mod.ts";
import { UNGROUPED } from "../../../proxy/routing/route_groups.ts";
import type { PublishedMapping } from "../../../spec/ports.ts";

/** How traffic reaches this node's workloads: routes for HTTP, and published ports for TCP and UDP. */
export interface OwnRoutes extends Partial<Pick<PortTable, "publishers" | "workloads">> {
  routes: readonly OwnRoute[];
}

/**
 * The HTTP routes that have changed since the previous update, and all published ports. Updates are
 * incremental, so none may be skipped.
 */
export interface RouteUpdate extends Partial<Omit<PortTable, "httpPorts">> {
  changes: RouteChanges;
  /** Whether the proxy serves only requests that other nodes forward, and has no listeners for clients. */
  isInternal?: boolean;
}

/** Returns the route update for a node that knows only its own workloads. */
export function withoutCluster({ routes, ...ports }: OwnRoutes): RouteUpdate {
  return { ...ports, changes: new Map([[UNGROUPED, { routes }]]) };
}

/** The inputs from which a node's published ports are configured. */
export interface PortTable {
  /**
   * Published ports of all nodes' workloads, without overlaps. Stays the same array until the ports change.
   * Absent while the cluster's state is unknown.
   */
  served?: readonly ServedPort[];
  publishers: readonly Publisher[];
  /**
   * Ports on which the HTTP proxy listens. While an update changes a port's `app_protocol`, the port can be
   * both in this set and among the published ports.
   */
  httpPorts: ReadonlySet<number>;
  workloads: RelayTable["workloads"];
}

/** A published port, with the workloads that are ready to accept its connections. */
export interface ServedPort extends PublishedMapping {
  targets: readonly (RelayTarget & { nodeId: string; isLocal: boolean })[];
  /**
   * Whether new connections should wait while there is no target, because the port's service is only
   * temporarily unavailable.
   */
  isSwitching?: boolean;
}

/** A workload of this node that has published ports and an address, whether it is ready or not. */
export interface Publisher {
  id: string;
  address: string;
  published: readonly PublishedMapping[];
}

/**
 * A route to a container on this node. If `isUnhealthy` is set, a healthy instance of the workload on another
 * node takes precedence.
 */
export type OwnRoute = Route & { isUnhealthy?: boolean };
