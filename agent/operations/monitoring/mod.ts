/**
 * The data behind the dashboard: the cluster's state as a stream of changes, and the load of nodes and
 * workloads. Each node measures its own load (local_metrics.ts), and a node with an open dashboard collects
 * the load from all nodes (cluster_metrics.ts). The browser code is in agent/api/dashboard. Prometheus gets
 * the load by service (service_metrics.ts).
 */

import {
  DashboardService,
  MetricsService,
  ReadHistoryRequestSchema,
} from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { type AccessRule, clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { rules } from "../../rpc/scope.ts";
import { ClusterMetrics } from "./cluster_metrics.ts";
import { type DashboardOptions, dashboardService } from "./dashboard_service.ts";
import { LocalMetrics, type LocalMetricsOptions } from "./local_metrics.ts";
import { ServiceMetrics, type ServiceMetricsOptions } from "./service_metrics.ts";

export interface MonitoringOptions
  extends Pick<LocalMetricsOptions, "nodeId" | "log">, Pick<DashboardOptions, "createLogin" | "reportState"> {
  manager: ServiceMetricsOptions["manager"];
  engine: ServiceMetricsOptions["engine"];
  proxy: LocalMetricsOptions["proxy"] & ServiceMetricsOptions["proxy"];
  cluster: Cluster;
  network: PeerNetwork;
}

/** Starts to measure this node's load, and opens the service for the dashboard. */
export function openMonitoring(options: MonitoringOptions): Feature {
  const { nodeId, manager, engine, proxy, network, createLogin, log } = options;
  const { membership, core, events, afterLeave } = options.cluster;
  const local = afterLeave.use(new LocalMetrics({ nodeId, manager, engine, proxy, core, log }));
  const metrics = new ClusterMetrics({ core, network, membership, metrics: local });
  const services = new ServiceMetrics({ manager, engine, proxy, core, log });
  // Tokens with any scope may call these methods, because the dashboard service itself filters its responses
  // by the token's scope.
  const rule: AccessRule = { role: "read", scope: "any" };
  return {
    start: () => services.start(),
    metricsText: () => services.text(),
    [Symbol.asyncDispose]: () => services[Symbol.asyncDispose](),
    clientApis: [clientApi(DashboardService, {
      methods: dashboardService({ core, events, metrics, createLogin, reportState: options.reportState }),
      access: { createLogin: rule, readHistory: rule, watch: rule },
      fields: [rules(ReadHistoryRequestSchema, { ids: "free" })],
    })],
    peerApis: [peerApi(MetricsService, { methods: local.service })],
  };
}
