import type { ServiceImpl } from "@connectrpc/connect";
import type { Registry } from "prom-client";
import type { ProofService } from "../../proto/gen/hypercore/v1/proof_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import type { AgentConfig } from "../config.ts";
import { ProofLogs, PROOFS_DIR } from "../proof/log.ts";
import { proofService } from "../proof/proof_service.ts";
import { ProofQueries, type ProofQueriesOptions } from "../proof/query.ts";
import { type ProofObservation, ProofRecorder } from "../proof/recorder.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { ProofMetrics } from "./metrics/proof_metrics.ts";

/** Components for the proofs of a running node. A proof is a signed record of a workload's resource use. */
export interface NodeProofs extends AsyncDisposable {
  /** Writes the proofs. Call `start` before the workloads of a previous agent process are adopted, and `resume` afterwards. */
  readonly recorder: ProofRecorder;
  /** API service for the proofs of this node's workloads. */
  readonly service: ServiceImpl<typeof ProofService>;
  /** Returns the handler for PROOF_VERIFY queries; `remote` verifies proofs of workloads on other nodes. */
  queries(remote?: ProofQueriesOptions["remote"]): ProofQueries;
  /** Counts an event for the metrics. */
  observe(observation: ProofObservation): void;
}

/** Options for {@linkcode openProofs}. */
export interface NodeProofsOptions {
  manager: WorkloadManager;
  engine: Pick<ContainerEngine, "metrics">;
  identity: NodeIdentity;
  registry: Registry;
  /** Called after new proofs were written, so that the node publishes them. */
  onProofs?: () => void;
  log: Log;
}

/** Creates the components for proofs. Does no I/O before `recorder.start`. */
export function openProofs(
  config: Pick<AgentConfig, "dataDir" | "nodeName" | "proofIntervalMs">,
  options: NodeProofsOptions,
): NodeProofs {
  const { manager, engine, identity, registry, log } = options;
  const metrics = new ProofMetrics(registry);
  const observe = (observation: ProofObservation) => metrics.observe(observation);
  const recorder = new ProofRecorder({
    workloads: manager,
    engine,
    identity,
    logs: new ProofLogs({ dir: `${config.dataDir}/${PROOFS_DIR}`, log }),
    log,
    intervalMs: config.proofIntervalMs,
    nowMs: Date.now,
    monotonicMs: () => performance.now(),
    setTimer(callback, delayMs) {
      const timer = setTimeout(callback, delayMs);
      return () => clearTimeout(timer);
    },
    onProofs: options.onProofs,
    observe,
  });
  return {
    recorder,
    observe,
    service: proofService({
      recorder,
      identity,
      nodeName: config.nodeName,
      get: (idOrName) => manager.get(idOrName),
      observe,
    }),
    queries: (remote) => new ProofQueries({ recorder, identity, remote, observe }),
    [Symbol.asyncDispose]: () => recorder[Symbol.asyncDispose](),
  };
}
