import type { ServiceDependency } from "./liveness/dependency_wait.ts";
import type {
  NodeStateResponse,
  VmSpawnRequest,
  WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { WorkloadChange } from "./workload_change.ts";

export interface ClusterMember {
  /** Node id: value of the Serf tag `id`, or the member's name if the tag is missing. */
  id: string;
  name: string;
  status: "alive" | "leaving" | "left" | "failed";
  /** IP address and gossip port. */
  address: { host: string; port: number };
  tags: Readonly<Record<string, string>>;
}

/** Current state of this node, which the core publishes. Contains no values of environment variables. */
export type LocalState =
  & Pick<
    NodeStateResponse,
    "workloads" | "capacity" | "cordoned" | "tags" | "policy" | "beacon"
  >
  & Partial<Pick<NodeStateResponse, "observations" | "rank">>;

/** Version of a node's state: `incarnation` increases with each start of its agent, `version` with each change. */
export interface StateVersion {
  incarnation: bigint;
  version: bigint;
}

/**
 * The spawn requests that a node must keep in the records for failover. The stored requests of the node's
 * other workloads are removed.
 */
export interface RequestPlan {
  /** Published states of the workloads whose spawn requests must be written or updated. */
  wanted: readonly WorkloadState[];
  /** Ids of workloads that cannot fail over yet. Their spawn requests are neither written nor removed. */
  kept: readonly string[];
}

/**
 * Effects of `ClusterCore`: actions that the core requests, because it does no I/O itself. `agent/node/cluster_effects.ts` performs
 * them. If an effect has a result, its comment names the method of the core that receives the result.
 */
export type ClusterEffect =
  /**
   * Broadcasts a Serf user event without coalescing. With `agentsOnly`, the event is hidden from nodes that
   * run the upstream Go implementation, because they would parse it as a state.
   */
  | { kind: "event"; name: string; payload: Uint8Array; agentsOnly?: boolean }
  /**
   * Sends a `DirectMessage` to the given members. Each recipient handles it in `ClusterCore.direct`, unless
   * the packet is lost.
   */
  | { kind: "direct"; nodeIds: readonly string[]; payload: Uint8Array }
  /** Fetches the state of a node from that node: the changes since a version, or the whole state. Result: `fetched`. */
  | { kind: "fetch"; nodeId: string; since?: StateVersion }
  /** Fetches the states of all nodes from one peer. Results: `learned` for each state, then `learnedAll`. */
  | { kind: "fetch-all"; nodeId: string }
  /**
   * Checks whether a node's machine responds to a TCP connection attempt, by accepting or refusing it. The
   * kernel responds even if the agent is stalled or has crashed. Result: `machineIsSilent`, only if there is
   * no response within `withinMs`.
   */
  | { kind: "probe-machine" } & MachineProbe
  /**
   * Checks whether the proxy of an unreachable node accepts a TCP connection. Result: `proxyProbed`, whether
   * or not the probe succeeds.
   */
  | { kind: "probe-proxy" } & ProxyProbe
  /**
   * Logs an error that was thrown while a gossip message was handled. Either the message is malformed, or the
   * code that handles it has a bug.
   */
  | { kind: "message-refused"; name: string; error: unknown }
  /** Removes the name of a local workload, because the older workload with the id `winner` has the same name. */
  | { kind: "lose-name"; id: string; winner: string }
  /**
   * Stops a local instance because the instance on node `winner` ranks higher. Publishes no tombstone, so
   * that the other instance keeps running. `reason` explains the decision.
   */
  | { kind: "end-duplicate"; id: string; generation: bigint; winner: string; reason: string }
  /**
   * Stops a local workload that has a tombstone, which marks it as permanently stopped. `from` is the node
   * that published the tombstone; absent if this node did.
   */
  | { kind: "end-stopped"; id: string; generation: bigint; from?: string }
  /**
   * Extends the time to live of a local workload to match another instance's later expiry. `untilMs` is in
   * milliseconds since the Unix epoch.
   */
  | { kind: "extend"; id: string; untilMs: number }
  /**
   * Starts a failed node's workload on another node, as an instance with the given `generation`. The result
   * goes to `ClusterCore.rescheduled`.
   */
  | {
    kind: "reschedule";
    id: string;
    generation: bigint;
    from: string;
    request: VmSpawnRequest;
    createdAtMs: bigint;
    restarts: number;
  }
  /**
   * Asks the node `nodeId`, as a witness of a failure, which of the nodes in `about` it cannot reach. The
   * result goes to `ClusterCore.witnessed`.
   */
  | { kind: "ask-witness"; nodeId: string; about: readonly string[] }
  /**
   * Asks the nodes that mirror the volumes of an unreachable node whether that node is still writing to the
   * mirrors. The result goes to `ClusterCore.mirrorsAnswered`, which is called even if no node responds.
   */
  | { kind: "ask-mirrors"; nodeId: string; workloads: readonly WorkloadState[] }
  /**
   * Takes over a mirrored workload, and the workloads that share its volumes, from a node that is still
   * reachable. Requires in-sync copies on the local node.
   */
  | { kind: "relieve"; nodeId: string; workload: WorkloadState }
  /**
   * An effect that updates the records in which the spawn requests of this node's workloads are stored. Its
   * result is not reported back, because the effect is repeated periodically.
   */
  | { kind: "store-requests" } & RequestPlan
  /**
   * Removes the stored spawn requests of an unreachable node's workloads that were stopped or now run
   * elsewhere. Has no result, because the effect is repeated periodically.
   */
  | { kind: "remove-requests"; nodeId: string; ids: readonly string[] }
  /** Compares this node's records with those of node `nodeId`, which has announced `digest`. */
  | { kind: "compare-records"; nodeId: string; digest: bigint }
  /** Stores the tombstones on disk. */
  | { kind: "save-tombstones" }
  /** Reports that a node has announced its feature level for the first time, or a different one. */
  | { kind: "feature-level" }
  /** Applies changed routes to this node's proxy. */
  | { kind: "routes" }
  /** Updates this node's private networks after a change of the workloads in them. */
  | { kind: "networks" }
  /** Notifies the application controller that replicas of an application, or their nodes, have changed. */
  | { kind: "application"; name: string }
  /** Emits a change of another node's workload to the event stream. */
  | { kind: "workload"; nodeId: string; id: string; name: string; change: WorkloadChange }
  /**
   * Reports that a state of node `nodeId` was rejected. `via` is the source of the state: a gossip event, the node itself (`owner`)
   * or another node (`relay`).
   */
  | { kind: "refused"; nodeId: string; via: "event" | "owner" | "relay" }
  /**
   * Emits a message to the event stream and the log. `isShared` also sends it to other nodes, for facts that
   * only this node knows.
   */
  | {
    kind: "note";
    nodeId: string;
    text: string;
    privateReason?: string;
    absence?: "failed" | "left" | "silent";
    isShared?: true;
  };

/** A TCP probe of the port on which a node's proxy accepts requests from other nodes. */
export interface ProxyProbe {
  nodeId: string;
  address: ClusterMember["address"];
  /** Start time of the probe on the monotonic clock, in milliseconds. */
  atMs: number;
}

/** A TCP probe that checks whether a node's machine is up, regardless of its agent. */
export interface MachineProbe {
  nodeId: string;
  /** How long to wait for a response, in milliseconds. */
  withinMs: number;
  /**
   * Planned end of the probe on the core's monotonic clock, in milliseconds. Also distinguishes this probe
   * from other probes of the same machine.
   */
  endMs: number;
}

/**
 * What the mirrors report about whether an unreachable primary still writes to them. This is the result of
 * the effect `ask-mirrors`.
 */
export interface PrimaryReport {
  workloads: readonly MirrorReport[];
  /** Whether the network tunnel to the unreachable node is down. */
  isCutOff?: boolean;
}

/** What the mirrors report about the volumes of the workload `id` and of the workloads that share them. */
export interface MirrorReport {
  id: string;
  /**
   * Longest time for which an in-sync mirror has received no write from the primary, in milliseconds. Special
   * values:
   *
   * - Infinity: the primary has unmounted or lost a volume
   * - `unknown`: no reachable node has this information
   * - `unanswered`: a node that has it did not respond this time
   */
  idleMs: number | "unknown" | "unanswered";
  /**
   * Whether a majority of each volume's voting nodes is reachable. A node whose agent was stopped on purpose
   * counts as unreachable here, whereas the cluster-wide `Headcount` leaves it out.
   */
  hasMajority: boolean;
}

/** Signs the published state of this node. `StateUpdate` in peer.proto defines the signed bytes. */
export interface StateSigner {
  /** Public key of this node, for the state's field `public_key`. */
  readonly publicKey: Uint8Array<ArrayBuffer>;
  /** Key rotations from the first to the current key, oldest first, for the state's field `rotations`. */
  readonly rotations: readonly string[];
  /** Signs `bytes`. Returns the signature in base64, for the state's field `state_signature`. */
  sign(bytes: Uint8Array): string;
}

/**
 * Returns the result of `make`, memoized by `source` and `base`. The result must be immutable and depend only on these two values,
 * because all nodes of a simulation share the cache.
 */
export type Derive = <T>(
  source: object,
  base: (StateVersion & { hash: bigint }) | undefined,
  make: () => T,
) => T;

/** Default {@linkcode Derive}: calls `make` each time, without a cache. */
export const deriveAgain: Derive = (_source, _base, make) => make();

/** The state that another node has published about itself, with a signature that has yet to be verified. */
export interface StateClaim {
  nodeId: string;
  /** The bytes that `signature` covers. */
  bytes: Uint8Array;
  /** The node's published state, without its workloads. */
  header: NodeStateResponse;
  /** Signature of `bytes`; empty if the state is unsigned. */
  signature: string;
  publicKey: Uint8Array;
}

/** Result of checking a state's signature. */
export type SignatureStatus = "verified" | "unsigned" | { refused: string };

/** Verifies states of other nodes before they are used. */
export interface StateVerifier {
  verify(claim: StateClaim): SignatureStatus;
}

/** A workload that can fail over, as its node has stored it in the records. */
export interface StoredInstance {
  /**
   * The workload's state as its node would publish it, without secrets. The generation number may be
   * outdated.
   */
  state: WorkloadState;
  /** The complete spawn request. */
  request: VmSpawnRequest;
}

/** The list of a node's workloads that the cluster's replicated records hold, for use in a failover. */
export interface StoredNode {
  name: string;
  /**
   * Whether the node's agent was stopped gracefully and may come back. Such a node has not failed, and its
   * containers may still be running.
   */
  hasLeft: boolean;
  /** The node's instances by workload id; never empty. An instance stays the same object until it changes. */
  instances: ReadonlyMap<string, StoredInstance>;
}

/** The records on which failover depends. They are on the disks of all members. Implemented by `RequestRecords`. */
export interface StoredRequests {
  /**
   * Returns the ids of all nodes whose workloads' spawn requests are stored. May include nodes that no longer
   * have any.
   */
  nodeIds(): Iterable<string>;
  /** Returns the workloads for which a node has stored spawn requests; undefined if there are none. */
  ofNode(nodeId: string): StoredNode | undefined;
  /** Returns the template of a replica in the desired or the serving revision of its application; undefined if it is in neither. */
  templateOf(application: string, id: string): VmSpawnRequest | undefined;
  /** Returns a service's direct and indirect dependencies. */
  dependenciesOf(service: { application: string; service: string }): readonly ServiceDependency[];
  /**
   * Returns the templates of the services that share volumes with a replica, directly or through other
   * services.
   */
  sharersOf(state: WorkloadState): VmSpawnRequest[];
  /** Returns the ids of all members that were not revoked, whether or not they take part in gossip. */
  memberIds(): Iterable<string>;
  /**
   * Returns the ids of the members that have joined gossip at some point and have not left. The result stays
   * the same object until the records change.
   */
  activeMemberIds(): Iterable<string>;
}
