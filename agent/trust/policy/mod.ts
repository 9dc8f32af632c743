/**
 * Placement policies: which workloads, images and nodes are allowed, and which nodes are preferred.
 * store.ts loads them from files, and gate.ts enforces them on this node.
 * The other files parse and evaluate them, without side effects.
 */

import type { Registry } from "prom-client";
import type { PolicyContext, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { PolicyService } from "../../../proto/gen/hypercore/v1/policy_pb.ts";
import { setTimer } from "../../../runtime/lib/async.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { AgentConfig } from "../../config.ts";
import { eventMetrics } from "../../rpc/metrics.ts";
import { type Candidate, policyContext } from "./candidates.ts";
import { clientApi, READ } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { parseSpawn } from "../../spec/mod.ts";
import { parseContext } from "../../workloads/mod.ts";
import { PolicyGate } from "./gate.ts";
import type { PolicyObservation } from "./observation.ts";
import { policyService } from "./policy_service.ts";
import { PolicyStore } from "./store.ts";

export interface PoliciesOptions {
  config: AgentConfig;
  nodeId: string;
  /** Returns all known nodes, including this one. */
  candidates: () => readonly Candidate[];
  /** Registers a listener for reload requests. Returns a function that removes it. */
  onReload: (listener: () => void) => () => void;
  registry: Registry;
  log: Log;
}

/** Placement policies of a running node. */
export interface Policies extends Feature {
  store: PolicyStore;
  gate: PolicyGate;
  /** Returns the policy fields of this node's published state: the cluster policy's id and mode, and this node's tags. */
  context: () => PolicyContext;
}

/**
 * Loads the cluster's policy, and reloads it when the file changes. Throws `invalid` if the file is invalid.
 */
export async function openPolicies(options: PoliciesOptions): Promise<Policies> {
  const { config, nodeId, candidates, onReload, registry, log } = options;
  const observe = observer(registry);
  await using stack = new AsyncDisposableStack();
  const store = stack.use(
    new PolicyStore({
      clusterPolicyFile: config.clusterPolicyFile,
      policyDir: config.policyDir ?? `${config.dataDir}/policies`,
      log,
      nowMs: Date.now,
      setTimer,
      observe,
    }),
  );
  await store.start();
  stack.defer(onReload(() => void store.reload()));
  const gate = new PolicyGate({
    store,
    nodeId,
    candidates,
    log,
    elapsedMs: () => performance.now(),
    observe,
  });
  // Ignore any node that the request names, because the policy is evaluated for all nodes.
  const parse = (request: VmSpawnRequest) => parseSpawn({ ...request, node: "" }, parseContext(config));
  const owned = stack.move();
  return {
    store,
    gate,
    context: () => policyContext(store.current?.policy, config.cluster.tags),
    clientApis: [clientApi(PolicyService, {
      methods: policyService({ store, gate, candidates, parse }),
      access: { get: READ, explain: READ },
    })],
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/**
 * Histogram buckets for the duration of a policy evaluation, milliseconds. An evaluation takes microseconds for one node and
 * milliseconds for thousands of nodes.
 */
const LATENCY_BUCKETS_SECONDS = [
  0.00005,
  0.0001,
  0.00025,
  0.0005,
  0.001,
  0.0025,
  0.005,
  0.01,
  0.025,
  0.05,
  0.1,
  0.25,
];

/** Registers the metrics of the placement policies, and returns a function that updates them. */
function observer(registry: Registry): (observation: PolicyObservation) => void {
  const { counter, histogram } = eventMetrics(registry);
  const violations = counter("ibrl_policy_violations_total", "Violations by rule and by enforcement", [
    "rule",
    "mode",
  ]);
  const evaluations = counter("ibrl_policy_evaluations_total", "Evaluations of a policy", ["outcome"]);
  const latency = histogram(
    "ibrl_policy_evaluation_latency_seconds",
    "Duration of a policy evaluation",
    { buckets: LATENCY_BUCKETS_SECONDS },
  );
  const reloads = counter("hypercore_policy_reloads_total", "Reloads of changed policy files", ["outcome"]);
  // Initialize the counter of each outcome to zero, so that Prometheus rates include the first event.
  for (const outcome of ["admitted", "refused", "failed"]) evaluations.inc({ outcome }, 0);
  for (const outcome of ["ok", "failed"]) reloads.inc({ outcome }, 0);
  return (observation) => {
    switch (observation.kind) {
      case "evaluation":
        evaluations.inc({ outcome: observation.outcome });
        return latency.observe(observation.durationMs / 1000);
      case "violation":
        return violations.inc({ rule: observation.rule, mode: observation.mode });
      case "reload":
        return reloads.inc({ outcome: observation.outcome });
    }
  };
}
