/**
 * Sandboxes are workloads that clients claim from pools, use, and delete. pools/ keeps this node's share of each
 * pool ready, and hands out its members. calls/ lets clients use them through any node.
 */

export { type ClusterSandboxes, openSandboxCalls } from "./calls/mod.ts";
export { adoptSandboxes, openPools, type Pools } from "./pools/mod.ts";
