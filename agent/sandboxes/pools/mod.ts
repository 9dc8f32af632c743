/**
 * Each node fills its own share of a pool, so there is no leader and no lock. A member is ready once its helper
 * answers and its health check has passed. A claim takes it from a queue in memory (local_pool.ts), and writes a
 * claim file (sandboxes.ts). A starting agent removes every member without such a file, so no member is used twice.
 */

import type { ContainerEngine } from "../../../runtime/engine.ts";
import { sleepUnref } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { Helpers } from "../../../runtime/sandbox/helpers.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { scopesOf } from "../../cluster/secrets/scope_records.ts";
import { eventMetrics, polledMetrics } from "../../rpc/metrics.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { Placement } from "../../scheduling/placement/mod.ts";
import type { PoolRecords } from "../../scheduling/pools/pool_records.ts";
import { isPoolMember } from "../../spec/pool_members.ts";
import { PAUSED } from "../../spec/state_reasons.ts";
import type { NodeContext } from "../../subsystem.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { newId } from "../../workloads/mod.ts";
import { claimRules } from "../egress/claim_rules.ts";
import { ClaimFiles } from "./claim_files.ts";
import { startMember } from "./member_starts.ts";
import { Refills } from "./refills.ts";
import { type Sandbox, Sandboxes, sandboxOf } from "./sandboxes.ts";

/** How often the members are checked, besides after each claim and each change of a pool, in milliseconds. */
const CHECK_MS = 1_000;
/**
 * Time from a claim to its refill, in milliseconds. The refill would slow down the client's first steps. A claim that
 * has to wait starts a refill at once.
 */
const REFILL_DELAY_MS = 100;
const WAIT_BUCKETS = [0.001, 0.01, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60];

export interface PoolsOptions {
  engine: ContainerEngine;
  cluster: ClusterSubsystem;
  manager: WorkloadManager;
  placement: Placement;
  records: PoolRecords;
  /** The result of {@linkcode adoptSandboxes}. */
  adopted: Map<string, Sandbox>;
}

export interface Pools extends Feature {
  records: PoolRecords;
  sandboxes: Sandboxes;
  helpers: Pick<Helpers, "of">;
  /** Returns the state tags that tell other nodes which pools this node cannot fill. */
  tags(): Record<string, string>;
}

/**
 * Restores the claims of the previous agent process, and returns its sandboxes by id. A container that the manager
 * has failed to adopt keeps its claim, and joins the result if it is adopted later. Deletes all other claim files.
 */
export function adoptSandboxes({ config }: NodeContext, manager: WorkloadManager): Map<string, Sandbox> {
  const files = new ClaimFiles(config);
  const claims = files.load();
  const sandboxes = new Map<string, Sandbox>();
  manager.forEachAdopted((workload) => {
    const claim = claims.get(workload.id);
    if (claim === undefined || !isPoolMember(workload.spec)) return;
    claims.delete(workload.id);
    sandboxes.set(workload.id, sandboxOf(workload, claim));
  });
  for (const [id, claim] of claims) if (claim === undefined || !manager.listedIds.has(id)) files.remove(id);
  return sandboxes;
}

export function openPools(node: NodeContext, options: PoolsOptions): Pools {
  const { config, nodeId, log } = node;
  const { engine, cluster, manager, placement, records } = options;
  const stack = new AsyncDisposableStack();
  let wake = (): void => {};
  const suspendedScope = (name: string) =>
    scopesOf(cluster.records, name).find(({ isSuspended }) => isSuspended)?.scope;
  const helpers = stack.use(new Helpers(engine, log));
  const refills = stack.use(
    new Refills({
      records,
      manager,
      placement,
      suspendedScope,
      start(pool, start) {
        const tags = { ...cluster.membership.self.tags, ...config.cluster.tags };
        const self = { id: nodeId, name: config.nodeName, tags };
        return startMember(pool, { ...start, node: self, engine, manager, placement, helpers });
      },
      remove(ids) {
        manager.removeUnclaimed(ids);
        for (const id of ids) if (manager.find(id)?.claimedAtMs === undefined) helpers.forget(id);
      },
      wake: () => wake(),
      newId,
      steadyMs: () => performance.now(),
    }),
  );
  const sandboxes: Sandboxes = new Sandboxes({
    ...options,
    core: cluster.core,
    files: new ClaimFiles(config),
    open: (name) => refills.open(name),
    isSuspended: ({ pool }) => suspendedScope(pool) !== undefined,
    prepare: async ({ workload, claim: { egress } }) =>
      egress && await manager.restrictEgress(workload, claimRules(egress)),
    onClaim({ pool, workload }, waitedMs) {
      countClaim(pool, waitedMs);
      // Let the client's response go before the change of the node's state.
      setTimeout(() => manager.publishClaim(workload));
      void sleepUnref(REFILL_DELAY_MS).then(() => wake());
    },
    onPause: (id) => helpers.of(id).interrupt(new RuntimeError("precondition", PAUSED)),
    onEnd: (id) => helpers.forget(id),
    nowMs: Date.now,
    log,
  });
  const countClaim = addMetrics(node, { refills, sandboxes });
  let tags = {};
  const check = (): void => {
    sandboxes.sweep();
    refills.run();
    if (JSON.stringify(tags) === JSON.stringify(refills.tags)) return;
    tags = refills.tags;
    placement.local.changed();
  };
  return {
    records,
    sandboxes,
    helpers,
    tags: () => tags,
    start() {
      const onError = onFailure(log).error("cannot refill the pools");
      ({ wake } = stack.use(repeat(check, { everyMs: CHECK_MS, startsNow: true, onError })));
      stack.defer(records.listen(wake));
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  };
}

/** Registers the metrics of pools. Returns a function that counts a claim. */
function addMetrics(
  { registry }: NodeContext,
  { refills, sandboxes }: { refills: Refills; sandboxes: Sandboxes },
): (pool: string, waitedMs: number) => void {
  const { gaugeBy } = polledMetrics(registry);
  const { counter, histogram } = eventMetrics(registry);
  gaugeBy(
    "pool",
    "hypercore_pool_ready_members",
    "Members on this node that are ready for a claim",
    () => refills.pools.map(({ name, readyCount }) => [name, readyCount]),
  );
  gaugeBy("pool", "hypercore_pool_sandboxes", "Claimed members on this node, including paused ones", () => {
    const byPool = Map.groupBy(sandboxes.list(), ({ pool }) => pool);
    return refills.pools.map(({ name }) => [name, byPool.get(name)?.length ?? 0]);
  });
  const claims = counter("hypercore_pool_claims_total", "Members that this node has given out", ["pool"]);
  const waits = histogram(
    "hypercore_pool_claim_wait_seconds",
    "Time that claims have waited for a member, seconds",
    {
      buckets: WAIT_BUCKETS,
      labelNames: ["pool"],
    },
  );
  return (pool, waitedMs) => {
    claims.inc({ pool });
    waits.observe({ pool }, waitedMs / 1000);
  };
}
