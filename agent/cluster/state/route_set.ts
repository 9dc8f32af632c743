import type { ApplyOptions, RelayTable, RelayTarget, Route } from "../../proxy/mod.ts";
import type { PublishedMapping } from "../../spec/ports.ts";

/** All ways to workloads: routes for HTTP, and published ports for TCP and UDP. */
export interface RouteSet extends ApplyOptions, Partial<Omit<PortTable, "httpPorts">> {
  routes: readonly Route[];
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
}

/** A workload of this node that has published ports and an address, whether it is ready or not. */
export interface Publisher {
  id: string;
  address: string;
  published: readonly PublishedMapping[];
}
