import type { ServiceDependency } from "./liveness/dependency_wait.ts";
import type {
  NodeStateResponse,
  VmSpawnRequest,
  WorkloadState,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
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

/** The requests that a node must have stored. Those of its other workloads are removed. */
export interface RequestPlan {
  /** Published states of the workloads whose requests are written or updated. */
  wanted: readonly WorkloadState[];
  /** Ids of workloads that cannot fail over yet. Requests that they already have remain. */
  kept: readonly string[];
}

/**
 * Effects of `ClusterCore`: actions that the core requests, because it does no I/O itself. `agent/node/cluster_effects.ts` performs
 * them. If an effect has a result, its comment names the method of the core that receives the result.
 */
export type ClusterEffect =
  /**
   * Broadcasts a Serf user event without coalescing. With `agentsOnly`, the event is hidden from nodes that run the Go original,
   * because they would parse it as a state.
   */
  | { kind: "event"; name: string; payload: Uint8Array; agentsOnly?: boolean }
  /** Sends a `DirectMessage` to these members. Each passes it to `direct`, unless the packet is lost. */
  | { kind: "direct"; nodeIds: readonly string[]; payload: Uint8Array }
  /** Fetches the state of a node from that node: the changes since a version, or the whole state. Result: `fetched`. */
  | { kind: "fetch"; nodeId: string; since?: StateVersion }
  /** Fetches the states of all nodes from one peer. Results: `learned` for each state, then `learnedAll`. */
  | { kind: "fetch-all"; nodeId: string }
  /**
   * Finds out whether a node's machine answers a TCP connection, by accepting or refusing it. Its kernel does so even if the agent is
   * stalled or has crashed. Result, if it does not within `withinMs`: `machineIsSilent`.
   */
  | { kind: "probe-machine" } & MachineProbe
  /** Finds out whether the proxy of an unreachable node accepts a TCP connection. Result, always: `proxyProbed`. */
  | { kind: "probe-proxy" } & ProxyProbe
  /** Logs that the handling of a message has thrown: the message is malformed, or the core has a bug. */
  | { kind: "message-refused"; name: string; error: unknown }
  /** Removes the name of a local workload, because the older workload with the id `winner` has the same name. */
  | { kind: "lose-name"; id: string; winner: string }
  /**
   * Ends a local instance because the instance on node `winner` ranks higher. Publishes no tombstone, so that the other instance keeps running.
   * `reason` explains the decision.
   */
  | { kind: "end-duplicate"; id: string; generation: bigint; winner: string; reason: string }
  /** Ends a local workload that has a tombstone. `from` is the node that published it, unless this node did. */
  | { kind: "end-stopped"; id: string; generation: bigint; from?: string }
  /** Postpones the end of a local workload's time to live to that of another instance, milliseconds since the epoch. */
  | { kind: "extend"; id: string; untilMs: number }
  /** Reschedules a failed node's workload, as an instance with this generation. Result: `rescheduled`. */
  | {
    kind: "reschedule";
    id: string;
    generation: bigint;
    from: string;
    request: VmSpawnRequest;
    createdAtMs: bigint;
    restarts: number;
  }
  /** Asks the witness `nodeId` which of the nodes in `about` it cannot reach. Result: `witnessed`. */
  | { kind: "ask-witness"; nodeId: string; about: readonly string[] }
  /** Asks the mirrors of an unreachable node's workloads whether it still writes to them. Result, always: `mirrorsAnswered`. */
  | { kind: "ask-mirrors"; nodeId: string; workloads: readonly WorkloadState[] }
  /** Takes a mirrored workload and its group from a reachable node, if this one has copies in sync. */
  | { kind: "relieve"; nodeId: string; workload: WorkloadState }
  /** Updates the records with the requests of this node's workloads. Repeated periodically, so a failure needs no result. */
  | { kind: "store-requests" } & RequestPlan
  /** Removes the stored requests of an unreachable node's workloads that were stopped or run elsewhere. Repeated likewise. */
  | { kind: "remove-requests"; nodeId: string; ids: readonly string[] }
  /** Compares this node's records with those of node `nodeId`, which has announced `digest`. */
  | { kind: "compare-records"; nodeId: string; digest: bigint }
  /** Stores the tombstones on disk. */
  | { kind: "save-tombstones" }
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
  /** Emits a message to the event stream and the log. With `isShared`, other nodes get it too, because only this one knows. */
  | { kind: "note"; nodeId: string; text: string; isShared?: true };

/** A probe of a node's hop port. */
export interface ProxyProbe {
  nodeId: string;
  address: ClusterMember["address"];
  /** Monotonic time of its start, milliseconds. */
  atMs: number;
}

/** A probe of a node's machine. */
export interface MachineProbe {
  nodeId: string;
  /** Duration, milliseconds. */
  withinMs: number;
  /** Its planned end on the core's monotonic clock, which tells it from other probes of that machine. */
  endMs: number;
}

/** Result of the effect `ask-mirrors`. */
export interface HolderReport {
  workloads: readonly MirrorReport[];
  /** Whether the tunnel to the node does not work. */
  isCutOff?: boolean;
}

/** What is known of the mirrored volumes of the workload `id` and its group. */
export interface MirrorReport {
  id: string;
  /**
   * Longest time for which a mirror in sync has received no write, milliseconds; infinity if the node has unmounted or lost a volume.
   * `unknown` if no reachable node can tell, and `unanswered` if one that could has not this time.
   */
  idleMs: number | "unknown" | "unanswered";
  /** Whether a majority of each volume's voters is reachable. Unlike a `Headcount`, this counts stopped agents as missing. */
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

/** A state of another node, with the signature to verify. */
export interface StateClaim {
  nodeId: string;
  /** The signed bytes. */
  bytes: Uint8Array;
  /** The state without workloads. */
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

/** A workload that can fail over, as its node has stored it. */
export interface StoredInstance {
  /** The workload as its node would publish it: without secrets. Its generation may be outdated. */
  state: WorkloadState;
  /** The complete spawn request. */
  request: VmSpawnRequest;
}

/** What a node has stored about its workloads. */
export interface StoredNode {
  name: string;
  /** Whether its agent was stopped gracefully and may return. Such a node has not failed, and its containers may still run. */
  hasLeft: boolean;
  /** At least one instance, by workload id. An instance is the same object until it changes. */
  instances: ReadonlyMap<string, StoredInstance>;
}

/** The records on which failover depends. They are on the disks of all members. Implemented by `RequestRecords`. */
export interface StoredRequests {
  /** Returns the ids of all nodes that have stored requests, and possibly of some that no longer have any. */
  nodeIds(): Iterable<string>;
  /** Returns undefined if the node has stored no requests. */
  ofNode(nodeId: string): StoredNode | undefined;
  /** Returns the template of a replica in the desired or the serving revision of its application; undefined if it is in neither. */
  templateOf(application: string, id: string): VmSpawnRequest | undefined;
  /** Returns a service's direct and indirect dependencies. */
  dependenciesOf(service: { application: string; service: string }): readonly ServiceDependency[];
  /** Returns the templates of the services that share volumes with a replica, directly or through others. */
  sharersOf(state: WorkloadState): VmSpawnRequest[];
  /** Returns the ids of all members that were not revoked, whether or not they take part in gossip. */
  memberIds(): Iterable<string>;
  /** Returns those of {@linkcode memberIds} that have once joined gossip, and have not left. It is the same object until records change. */
  activeMemberIds(): Iterable<string>;
}
