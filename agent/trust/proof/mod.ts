/**
 * Proofs: signed records of the resources that a workload has used, each chained to the previous proof.
 * recorder.ts writes the proofs for this node's workloads, and verifier.ts checks the proofs of any node.
 * Recording starts before the node joins the cluster, and the services open afterwards.
 */

import type { Registry } from "prom-client";
import { systemRandom } from "../../../gossip/random.ts";
import {
  ExportProofRequestSchema,
  NodeProofService,
  ProofService,
  ShowProofRequestSchema,
  VerifyProofRequestSchema,
} from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { setTimer } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { eventMetrics } from "../../rpc/metrics.ts";
import type { IdentityClaim, NodeIdentity } from "../beacon/identity.ts";
import { verifiedClaim } from "../beacon/mod.ts";
import type { BeaconSources, NodeBeacon } from "../beacon/node_beacon.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { AgentConfig } from "../../config.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { verifyExport } from "./export.ts";
import { type AccessRule, clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { rules } from "../../rpc/scope.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { ProofLogs, PROOFS_DIR } from "./log.ts";
import { announcedProof, sampleProof, verifyMessage } from "./message.ts";
import { clusterProofs } from "./cluster_proofs.ts";
import { type CollectorOptions, EXPORT_MS, findWorkload, listOwnLogs, ProofCollector } from "./collector.ts";
import { exportOwnLog, proofService } from "./proof_service.ts";
import { ProofQueries, type ProofQueriesOptions } from "./query.ts";
import { type ProofObservation, ProofRecorder } from "./recorder.ts";

/**
 * How the result of verifying another node's proofs of resource use affects that node's reputation. `UNKNOWN`
 * means that the proofs are unavailable, and has no effect.
 */
const EVENT_OF_VERDICT = { VALID: "proof-valid", INVALID: "log-invalid", UNKNOWN: undefined } as const;

/** Age at which a run's memory is first measured again, in milliseconds. */
const FIRST_SAMPLE_MS = 1_000;

export interface ProofsOptions {
  config: AgentConfig;
  identity: NodeIdentity;
  manager: WorkloadManager;
  engine: Pick<ContainerEngine, "metrics">;
  /** Called after new proofs were written, so that the node publishes them. */
  onProofs: () => void;
  registry: Registry;
  log: Log;
}

/** The proofs of this node's workloads. */
export interface Proofs extends Feature {
  /**
   * Records the resource use of workloads. Call its `start` before the agent takes over the containers that
   * are already running, and its `resume` afterwards.
   */
  recorder: ProofRecorder;
  /**
   * Call once this node has joined its cluster. Returns access to the proofs (signed reports of resource use)
   * of all nodes.
   */
  join(
    options:
      & { cluster: Cluster; network: PeerNetwork; beacon: NodeBeacon }
      & Pick<CollectorOptions, "enrolled" | "owners">,
  ): ClusterProofs;
}

/**
 * Access to the proofs of all nodes. The proofs are fetched from the nodes that ran the workload, and are
 * verified on this node.
 */
export interface ClusterProofs extends Feature {
  /** Answers PROOF_VERIFY queries. */
  queries: ProofQueries;
  /** Verifies the published proof of a random workload on another node. */
  sample: BeaconSources["sampleProof"];
}

/**
 * Sets up the recording of proofs: signed reports of the resources that this node's workloads use. Does no
 * I/O before `recorder.start`.
 */
export function openProofs(
  { config, identity, manager, engine, onProofs, registry, log }: ProofsOptions,
): Proofs {
  const { nodeName } = config;
  const observe = observer(registry);
  let isInCluster = (_id: string) => false;
  const dir = `${config.dataDir}/${PROOFS_DIR}`;
  const logs = new ProofLogs({ dir, log, isInCluster: (id) => isInCluster(id) });
  const recorder = new ProofRecorder({
    workloads: manager,
    engine,
    identity,
    logs,
    log,
    intervalMs: config.proofIntervalMs,
    firstSampleMs: FIRST_SAMPLE_MS,
    nowMs: Date.now,
    monotonicMs: () => performance.now(),
    setTimer,
    onProofs,
    observe,
  });
  return {
    recorder,
    join({ cluster: { core, view }, network, beacon, enrolled, owners }) {
      const claimOf = (nodeId: string) => verifiedClaim(core, nodeId);
      isInCluster = (id) => core.find(id).kind === "found";
      const random = systemRandom();
      const ownLogs = { recorder, identity, nodeName, get: (id: string) => manager.get(id), observe };
      const own: CollectorOptions["own"] = {
        origins: () => logs.origins(),
        export: (id) => exportOwnLog(id, ownLogs),
        newest: (id) => announcedProof(manager.find(id)?.proof),
      };
      const methods = clusterProofs({
        collector: new ProofCollector({ core, view, enrolled, network, own, owners }),
        currentId: (id) => findWorkload(view, id)?.workload.id,
        identity,
        nodeName,
        claimOf,
        observe,
        onVerdict(nodeId, result) {
          const reputationEvent = EVENT_OF_VERDICT[result];
          if (reputationEvent !== undefined) beacon.note(nodeId, reputationEvent);
        },
      });
      // The collector applies the scope, because only the logs say whose a removed workload was.
      const inspect: AccessRule = { role: "read", scope: "any" };
      return {
        queries: new ProofQueries({
          recorder,
          identity,
          remote: remoteVerifier({ view, network, claimOf }),
          observe,
        }),
        sample: () => sampleProof({ list: () => core.list(), claimOf, random: (limit) => random.int(limit) }),
        clientApis: [clientApi(ProofService, {
          methods,
          access: { show: inspect, verify: inspect, export: inspect },
          fields: [
            rules(ShowProofRequestSchema, { id: "free", count: "free" }),
            rules(VerifyProofRequestSchema, { id: "free", proofHash: "free" }),
            rules(ExportProofRequestSchema, { id: "free" }),
          ],
        })],
        peerApis: [
          peerApi(ProofService, { methods: proofService(ownLogs) }),
          peerApi(NodeProofService, {
            methods: { list: async (wanted) => ({ workloadIds: await listOwnLogs(wanted, own) }) },
          }),
        ],
      };
    },
    [Symbol.asyncDispose]: () => recorder[Symbol.asyncDispose](),
  };
}

/** Returns the function that verifies the proofs of a workload on another node, for a gossip query. */
function remoteVerifier(
  { view, network, claimOf }: {
    view: ClusterView;
    network: PeerNetwork;
    claimOf: (nodeId: string) => IdentityClaim | undefined;
  },
): ProofQueriesOptions["remote"] {
  return async (workloadId, { wantedHash }) => {
    const found = findWorkload(view, workloadId);
    if (found === undefined || found.isSelf) return undefined;
    const { nodeId, isLive, workload: { id, proof } } = found;
    const claim = claimOf(nodeId);
    try {
      if (!isLive) throw new Error("its node is unreachable");
      const { file } = await network.client(ProofService, nodeId).export({ id }, { timeoutMs: EXPORT_MS });
      const source = { nodeId, workload: id, claim, announced: announcedProof(proof), wantedHash };
      return await verifyExport(file, source);
    } catch (error) {
      // The workload's log of resource-use proofs cannot be fetched. Verify at least the one proof that its
      // node has included in its published state.
      const newest = proof && claim && verifyMessage(proof, { claim, workload: id });
      if (newest !== undefined && "reason" in newest) {
        return { verdict: { result: "INVALID", reason: newest.reason }, claim };
      }
      const reason = reasonOf(error);
      return { verdict: { result: "UNKNOWN", reason: `the proofs cannot be fetched: ${reason}` }, claim };
    }
  };
}

const LATENCY_BUCKETS_SECONDS = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 5];

/**
 * Registers the metrics about proofs, and returns a function that updates them. The metrics have the same
 * names as in the upstream Go implementation.
 */
function observer(registry: Registry): (observation: ProofObservation) => void {
  const { counter, histogram } = eventMetrics(registry);
  const buckets = LATENCY_BUCKETS_SECONDS;
  const generation = histogram(
    "ibrl_proof_generation_latency_seconds",
    "Time to measure, sign and store a proof",
    { buckets },
  );
  const aggregation = histogram(
    "ibrl_proof_aggregation_latency_seconds",
    "Duration of a round of proofs for all running workloads",
    { buckets },
  );
  const verifications = counter("ibrl_proof_verifications_total", "Verifications of proofs by result", [
    "result",
  ]);
  const failures = counter("ibrl_proof_verification_failures", "Verifications that found a proof invalid");
  const unmade = counter("hypercore_proof_failures_total", "Failed proofs");
  for (const result of ["VALID", "INVALID", "UNKNOWN"]) verifications.inc({ result }, 0);
  return (observation) => {
    switch (observation.kind) {
      case "generated":
        return generation.observe(observation.durationMs / 1000);
      case "aggregated":
        return aggregation.observe(observation.durationMs / 1000);
      case "failed":
        return unmade.inc();
      case "verified":
        verifications.inc({ result: observation.result });
        if (observation.result === "INVALID") failures.inc();
    }
  };
}
