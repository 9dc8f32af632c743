/**
 * Node identity and performance: identities, signed states and commands, measurements and reputation. A
 * beacon is the set of signed measurements that a node publishes about itself. It is opened before the node
 * joins the cluster, because policies evaluate it. Attestations and services open afterwards. identity.ts has
 * the keys, and node_beacon.ts has the measurements.
 */

import { Gauge, type Registry } from "prom-client";
import { BeaconService } from "../../../proto/gen/hypercore/v1/beacon_pb.ts";
import { IdentityService } from "../../../proto/gen/hypercore/v1/identity_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { eventMetrics } from "../../rpc/metrics.ts";
import { stateClaim } from "./signatures.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ClusterEffect } from "../../cluster/core/contract.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { AgentConfig } from "../../config.ts";
import { changes, clientApi, READ } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { ATTESTATION_TYPES } from "./attestation.ts";
import { Attestations } from "./attestations.ts";
import { attestedWorkload, beaconService, identityService } from "./beacon_service.ts";
import type { IdentityClaim } from "./identity.ts";
import type { RotatableIdentity } from "./identity_file.ts";
import { type BeaconSources, NodeBeacon } from "./node_beacon.ts";
import type { BeaconObservation } from "./observation.ts";

export interface BeaconOptions {
  config: AgentConfig;
  version: string;
  identity: RotatableIdentity;
  engine: ContainerEngine;
  /** Called when the node must publish its state again. */
  onChange: () => void;
  /** Registers a listener for reload requests (SIGHUP). Returns a function that removes the listener. */
  onReload: (listener: () => void) => () => void;
  registry: Registry;
  log: Log;
}

/** This node's signed measurements, and the reputations of other nodes. */
export interface Beacon extends Feature {
  beacon: NodeBeacon;
  /**
   * Handles a published state that this node has rejected, for example because of an invalid signature. The
   * publishing node's reputation is lowered only if the state was fetched directly from that node, because
   * other nodes can forge gossip and relayed states.
   */
  refused(effect: ClusterEffect & { kind: "refused" }): void;
  /**
   * Starts measuring the network paths to other nodes, and spot-checking the proofs of resource use that they
   * publish. Also opens the API services.
   */
  join(
    options: { cluster: Cluster; manager: WorkloadManager; sampleProof: BeaconSources["sampleProof"] },
  ): Feature & { attestations: Attestations };
}

/** Opens this node's beacon, the signed measurements that the node publishes about itself. */
export async function openBeacon(options: BeaconOptions): Promise<Beacon> {
  const { config, version, identity, engine, onChange, registry, log } = options;
  const { nodeName } = config;
  const observe = observer(registry);
  const beacon = await NodeBeacon.open({
    identity,
    nodeName,
    version,
    observe,
    engine,
    config: config.beacon,
    onChange,
    log,
  });
  const stopListening = options.onReload(() => beacon.detectAgain());
  return {
    beacon,
    refused({ nodeId, via }) {
      observe({ kind: "state-refused", via });
      if (via === "owner") beacon.note(nodeId, "state-forged");
    },
    join({ cluster: { membership, core, view }, manager, sampleProof }) {
      const nodes = () => core.nodes();
      const attestations = new Attestations({
        node: { id: identity.nodeId, name: nodeName, version },
        identity,
        membership,
        view,
        claimOf: (id) => verifiedClaim(core, id),
        rootOf: (id) => core.root(id),
        workload: (id) => attestedWorkload(manager.list().find((each) => each.id === id)),
        nowMs: Date.now,
        elapsedMs: () => performance.now(),
        observe,
        onReputationEvent: (id, reputationEvent) => beacon.note(id, reputationEvent),
      });
      beacon.connect(membership, { nodes, sampleProof });
      return {
        attestations,
        clientApis: [
          clientApi(BeaconService, {
            methods: beaconService({ attestations, nodes, beacon }),
            access: { attest: READ, list: READ },
          }),
          clientApi(IdentityService, {
            methods: identityService(identity, { nodeName, onRotated: onChange }),
            access: { show: READ, rotate: changes("admin") },
          }),
        ],
      };
    },
    [Symbol.asyncDispose]() {
      stopListening();
      return beacon[Symbol.asyncDispose]();
    },
  };
}

/**
 * Returns the identity that another node claims in its published state. Returns undefined if the state's
 * signature was not verified.
 */
export function verifiedClaim(core: Pick<ClusterCore, "nodes">, nodeId: string): IdentityClaim | undefined {
  const node = core.nodes().find(({ id }) => id === nodeId);
  return node?.isVerified && node.header !== undefined ? stateClaim(nodeId, node.header) : undefined;
}

const LATENCY_BUCKETS_SECONDS = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 5];

/** Names of the gauge for the registry's connection: upstream's program uses the first, and its guide the second. */
const CONNECTED_NAMES = ["hypercore_ibrl_beacon_connected", "ibrl_beacon_connected"];

/**
 * Registers the metrics about beacons, and returns a function that updates them. The names that begin with `ibrl_`
 * come from upstream's integration guide.
 */
function observer(registry: Registry): (observation: BeaconObservation) => void {
  const { counter, histogram } = eventMetrics(registry);
  const connected = CONNECTED_NAMES.map((name) =>
    new Gauge({
      name,
      help: "Whether this node is registered with the beacon registry; 0 in standalone mode",
      registers: [registry],
    })
  );
  const attestations = counter(
    "ibrl_beacon_attestations_total",
    "Attestations by kind: signed or refused for other nodes, requested from other nodes and verified or rejected",
    ["type", "result"],
  );
  const latency = histogram(
    "ibrl_beacon_attestation_latency_seconds",
    "Time to request and verify another node's attestation",
    { buckets: LATENCY_BUCKETS_SECONDS },
  );
  const refused = counter(
    "hypercore_states_refused_total",
    "Rejected states of other nodes (forged, replayed or damaged), by path",
    ["via"],
  );
  for (const via of ["event", "owner", "relay"]) refused.inc({ via }, 0);
  for (const gauge of connected) gauge.set(0);
  // Initialize all counters to zero, so that Prometheus counts their first increment when it computes a
  // rate.
  for (const type of ATTESTATION_TYPES) {
    for (const result of ["signed", "answer-refused", "verified", "refused"]) {
      attestations.inc({ type, result }, 0);
    }
  }
  return (observation) => {
    switch (observation.kind) {
      case "answered": {
        const { type, result } = observation;
        return attestations.inc({ type, result: result === "signed" ? result : "answer-refused" });
      }
      case "asked":
        attestations.inc({ type: observation.type, result: observation.result });
        return latency.observe(observation.latencyMs / 1000);
      case "state-refused":
        return refused.inc({ via: observation.via });
      case "registry":
        return connected.forEach((gauge) => gauge.set(observation.isConnected ? 1 : 0));
    }
  };
}
