import type { Random } from "../../../gossip/random.ts";
import type { Derive, StateSigner, StateVerifier } from "./contract.ts";
import type { StoredRequests } from "./stored_requests.ts";

/** Options of `ClusterCore`. */
export interface ClusterCoreOptions {
  node: { id: string; name: string; ip: string };
  agentVersion: string;
  /** Start time of the agent, milliseconds since the epoch; higher than the incarnations of all earlier runs. */
  incarnation: bigint;
  random: Random;
  /** Current time, milliseconds since the epoch. */
  nowMs: number;
  /** Whether this node also reschedules standalone workloads of failed nodes, and not only replicas of applications. */
  respawn: boolean;
  /** With `majority`, this node reschedules workloads only while more than half of the known members are reachable. */
  respawnQuorum?: "none" | "majority";
  /** Whether other members may have rescheduled this node's workloads while its agent was down. */
  isJoining?: boolean;
  /** Value of `ClusterCore.leftBehind` when the previous agent was stopped gracefully; empty if it was not. */
  awaited?: readonly string[];
  /** Reports whether all other members were revoked, so that this node need not wait for any. */
  isOnlyMember?: () => boolean;
  takeoverMs?: number;
  /** Tombstones from an earlier run, serialized by `ClusterCore.tombstones`. */
  tombstones?: string;
  signer?: StateSigner;
  verifier?: StateVerifier;
  /** Returns the digest of this node's records, for gossip events; 0 if the node has no records. */
  recordsDigest?: () => bigint;
  /** Records with the requests of workloads; none by default. */
  requests?: StoredRequests;
  /** Caches decoded messages and states, so that the nodes of a simulation can share them. */
  derive?: Derive;
}
