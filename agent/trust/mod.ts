/**
 * Trust: which node this is (beacon/), what may run where (policy/), and what resources a workload has used
 * (proof/). All three work before the node has joined a cluster, because local workloads already run then.
 * {@linkcode openTrust} later extends them to the other nodes. usage/ adds the proofs up to hourly sums.
 */

import type { ClusterSubsystem } from "../cluster/mod.ts";
import type { Signatures } from "../cluster/signatures.ts";
import type { NodeContext } from "../subsystem.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { Attestations } from "./beacon/attestations.ts";
import type { NodeIdentity } from "./beacon/identity.ts";
import { type Beacon, type BeaconOptions, openBeacon } from "./beacon/mod.ts";
import type { NodeBeacon } from "./beacon/node_beacon.ts";
import { PinnedIdentities } from "./beacon/pinned_identities.ts";
import { IdentitySigner, recordAuthor, verifyRecord } from "./beacon/signatures.ts";
import { SignedCalls } from "./beacon/signed_calls.ts";
import type { Candidate } from "./policy/candidates.ts";
import { enforcePolicies } from "./policy/enforcement.ts";
import { openPolicies, type Policies } from "./policy/mod.ts";
import { type ClusterProofs, openProofs, type Proofs, type ProofsOptions } from "./proof/mod.ts";
import { NodeUsage, type UsageOptions } from "./usage/mod.ts";
import { NameOwners } from "./usage/owners.ts";

export interface LocalTrustOptions extends Pick<BeaconOptions, "identity" | "engine" | "onReload"> {
  later: Pick<BeaconOptions, "onChange"> & {
    /** Returns the nodes that policies evaluate. `beacon` describes the local node. */
    candidates(beacon: NodeBeacon): readonly Candidate[];
  };
}

/** The parts of the trust subsystem that work before the node has joined a cluster. */
export interface LocalTrust {
  beacons: Beacon;
  policies: Policies;
  signatures: Signatures;
}

/** Opens this node's beacon and loads the policies. Throws `invalid` if a policy file is invalid. */
export async function openLocalTrust(node: NodeContext, options: LocalTrustOptions): Promise<LocalTrust> {
  const { config, nodeId, version, stack, registry, log } = node;
  const { identity, engine, onReload, later, later: { onChange } } = options;
  const beacons = stack.add(
    await openBeacon({ config, version, identity, engine, onChange, onReload, registry, log }),
  );
  const candidates = () => later.candidates(beacons.beacon);
  const policies = stack.add(await openPolicies({ config, nodeId, candidates, onReload, registry, log }));
  return { beacons, policies, signatures: signaturesOf(identity, node) };
}

/**
 * Starts recording the resource use of workloads. Call this before the agent takes over the containers that
 * are already running, so that no workload event is missed.
 */
export function recordUsage(
  { config, stack, registry, log }: NodeContext,
  { identity, manager, engine, later: { onChange } }:
    & Pick<ProofsOptions, "identity" | "manager" | "engine">
    & { later: Pick<BeaconOptions, "onChange"> },
): Proofs {
  const proofs = stack.add(
    openProofs({ config, identity, manager, engine, onProofs: onChange, registry, log }),
  );
  proofs.recorder.start();
  return proofs;
}

export interface TrustOptions extends Pick<UsageOptions, "identity" | "engine" | "apps"> {
  localTrust: LocalTrust;
  proofs: Proofs;
  manager: WorkloadManager;
  cluster: ClusterSubsystem;
}

export interface TrustSubsystem extends LocalTrust {
  /** Verifies the commands of other nodes. */
  signedCalls: SignedCalls;
  attestations: Attestations;
  clusterProofs: ClusterProofs;
  usage: NodeUsage;
}

/**
 * Enables verifying the commands, measurements and proofs of other nodes, and serves this node's measurements
 * and proofs.
 */
export function openTrust(node: NodeContext, options: TrustOptions): TrustSubsystem {
  const { nodeId, stack } = node;
  const { localTrust, proofs, manager, cluster } = options;
  const { beacons, beacons: { beacon } } = localTrust;
  const { network, pins, members: { enrolled } } = cluster;
  const signedCalls = new SignedCalls({ nodeId, enrolled, publicKeyOf: (id) => pins.publicKeyOf(id) });
  stack.add(enforcePolicies({ policies: localTrust.policies, records: cluster.records, manager }));
  const owners = new NameOwners(cluster.records);
  const clusterProofs = stack.add(proofs.join({ cluster, network, beacon, enrolled, owners }));
  const { attestations } = stack.add(beacons.join({ cluster, manager, sampleProof: clusterProofs.sample }));
  const usage = stack.add(new NodeUsage(node, { ...options, recorder: proofs.recorder, owners }));
  return { ...localTrust, signedCalls, attestations, clusterProofs, usage };
}

function signaturesOf(identity: NodeIdentity, { config, log }: NodeContext): Signatures {
  return {
    author: recordAuthor(identity),
    verifyRecord,
    signer: new IdentitySigner(identity),
    async openPins(requireSigned) {
      const pins = await PinnedIdentities.open(config.dataDir, { requireSigned, log });
      return {
        verifier: pins.verifier,
        prover: pins.handshakeIdentity(identity),
        publicKeyOf: (id) => pins.publicKeyOf(id),
        [Symbol.asyncDispose]: () => pins[Symbol.asyncDispose](),
      };
    },
  };
}
