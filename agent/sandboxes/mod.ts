/**
 * Sandboxes are workloads that clients claim from pools, use, and delete. pools/ keeps this node's share of each
 * pool ready, and hands out its members. calls/ lets clients use them through any node. previews/ gives the proxy the
 * routes for their host names. egress/ turns a claim's lists of addresses and domains into network rules.
 */

export { type ClusterSandboxes, openSandboxCalls } from "./calls/mod.ts";
export { adoptSandboxes, openPools, type Pools } from "./pools/mod.ts";
export type { E2bEndpoint } from "./previews/api_route.ts";
export { Previews } from "./previews/mod.ts";
