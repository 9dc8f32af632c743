import { APPLICATION_LIMITS, REQUEST_LIMITS } from "./application_limits.ts";
import { CLUSTER_LIMITS, NODE_LIMITS, TOKEN_LIMITS } from "./cluster_limits.ts";
import type { Limit } from "./limit.ts";
import { SANDBOX_LIMITS } from "./sandbox_limits.ts";
import { DNS_LIMITS, LOG_LIMITS, PROXY_LIMITS } from "./traffic_limits.ts";
import { WORKLOAD_LIMITS } from "./workload_limits.ts";

/** The rows of docs/reference/limits.md, by the column "of". */
export const TABLE: Record<string, readonly Limit[]> = {
  workload: WORKLOAD_LIMITS,
  application: APPLICATION_LIMITS,
  request: REQUEST_LIMITS,
  token: TOKEN_LIMITS,
  cluster: CLUSTER_LIMITS,
  node: NODE_LIMITS,
  sandbox: SANDBOX_LIMITS,
  proxy: PROXY_LIMITS,
  DNS: DNS_LIMITS,
  logs: LOG_LIMITS,
};
