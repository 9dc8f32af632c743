import { eventName, type ScopedWorkload } from "../../spec/replica_name.ts";
import type { Random } from "../../../gossip/random.ts";
import { Rank, type WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { StateUpdate } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { AbsentNodes } from "./failover/absent_nodes.ts";
import type {
  ClusterEffect,
  Derive,
  LocalState,
  StateSigner,
  StateVerifier,
  StoredRequests,
} from "./contract.ts";
import { InstanceIndex, ReplicaIndex } from "./instances.ts";
import { MAX_CLOCK_STEP_MS } from "./limits.ts";
import { OwnState, type QuietPace, quietPaceOf } from "./broadcast/own_state.ts";
import { type Headcount, OwnRank, rankOf } from "./rank.ts";
import { Rendezvous } from "./rendezvous.ts";
import { type NodeView, StateTable } from "./state_table.ts";
import { TAG } from "./tags.ts";
import { Tombstones } from "./tombstones.ts";
import { WatchRing } from "./liveness/watch_ring.ts";
import { changeOf } from "./workload_change.ts";
import { type Condition, conditionsOf, type ProbeResults } from "./liveness/conditions.ts";
import { isPoolMember } from "../../spec/pool_members.ts";

export interface ClusterCoreOptions {
  node: { id: string; name: string; ip: string };
  agentVersion: string;
  /**
   * Start time of the agent, in milliseconds since the Unix epoch. Must be higher than the incarnations of
   * all earlier runs.
   */
  incarnation: bigint;
  /**
   * This agent process started no container before this time, in milliseconds since the Unix epoch. Defaults
   * to `incarnation`, the agent's start time.
   */
  startedMs?: number;
  random: Random;
  /** Current time, in milliseconds since the Unix epoch. */
  nowMs: number;
  /** Whether this node also reschedules standalone workloads of failed nodes, and not only replicas of applications. */
  respawn: boolean;
  /** With `majority`, this node reschedules workloads only while more than half of the known members are reachable. */
  respawnQuorum: "none" | "majority";
  /** Whether other members may have rescheduled this node's workloads while its agent was down. */
  isJoining?: boolean;
  /**
   * Ids of the members that were still running when this node's previous agent stopped
   * (`ClusterCore.leftBehind`). If they do not respond now, they are presumed to have been stopped too,
   * rather than to have failed. Empty if that agent did not stop gracefully.
   */
  awaited?: readonly string[];
  /** Returns whether all other members were revoked, so that this node need not wait for any of them. */
  isOnlyMember?: () => boolean;
  /**
   * Returns the address on which a member's proxy listened before the local agent started; undefined if
   * unknown.
   */
  lastProxyOf?: (nodeId: string) => { host: string; port: number } | undefined;
  /** Returns whether a workload is in a suspended scope, and so does not expire. */
  isSuspended?: (workload: ScopedWorkload) => boolean;
  /** Tombstones from an earlier run, serialized by `ClusterCore.tombstones`. */
  tombstones?: string;
  signer?: StateSigner;
  verifier?: StateVerifier;
  /** Returns the digest of this node's records, for gossip events; 0 if the node has no records. */
  recordsDigest?: () => bigint;
  /** The stored spawn requests of workloads, which failover uses to start them again. */
  requests: StoredRequests;
  /** Caches decoded messages and states, so that the nodes of a simulation can share them. */
  derive?: Derive;
  /**
   * Overrides `quietPaceOf`, the rate limit for low-priority state changes. Used by simulations that are
   * shorter than the default interval.
   */
  quietPace?: () => QuietPace;
}

/** State that the state machines of `agent/cluster/core/cluster_core.ts` share: time, states of all nodes, and pending effects. */
export class CoreContext {
  readonly selfId: string;
  readonly random: Random;
  readonly own: OwnState;
  readonly table: StateTable;
  readonly ring: WatchRing;
  readonly requests: StoredRequests;
  /** Whether this node also reschedules standalone workloads of failed nodes. */
  respawn: boolean;
  /**
   * Ids of the members that are presumed stopped rather than failed until they are seen again; see
   * `AbsentNode.isAwaited`.
   */
  readonly awaited: Set<string>;
  readonly clock = new SteadyClock();
  readonly instances: InstanceIndex;
  readonly absent: AbsentNodes = new AbsentNodes(this);
  readonly replicas: ReplicaIndex;
  readonly tombstones = new Tombstones();
  readonly rank: OwnRank;
  /** Wall-clock time, in milliseconds since the Unix epoch. */
  wallMs: number;
  /** Ids of workloads whose instances, nodes or tombstones have changed. `ClusterCore` re-evaluates them at the end of each input. */
  readonly touched = new Set<string>();
  /** Fetches the latest state of another node. Set by `StateTracker`. */
  refresh: (nodeId: string) => void = () => {};
  /**
   * Requests a heartbeat from each live node that has not been heard from since `sinceMs`. Set by
   * `Heartbeats`.
   */
  callRoll: (sinceMs: number) => void = () => {};
  /** Latest results of the health probes that this node runs on itself. */
  probes: ProbeResults = { failed: [], inDoubt: [] };
  #effects: ClusterEffect[] = [];
  readonly #counts = new Map<ClusterEffect["kind"], number>();
  #rankings: { all?: Rendezvous; standalone?: Rendezvous } = {};

  constructor(options: ClusterCoreOptions) {
    const { node, incarnation, isJoining = false, isOnlyMember, verifier, derive } = options;
    const selfId = this.selfId = node.id;
    const { quietPace = () => quietPaceOf(selfId, this.size) } = options;
    const own = this.own = new OwnState({ ...options, quietPace });
    const table = this.table = new StateTable({ selfId, verifier, derive });
    this.ring = new WatchRing({ selfId, table });
    this.random = options.random;
    this.requests = options.requests;
    this.respawn = options.respawn;
    this.awaited = new Set(options.awaited);
    this.wallMs = options.nowMs;
    this.clock.advance(options.nowMs);
    this.instances = new InstanceIndex({
      isLive: (nodeId) => nodeId === selfId || table.get(nodeId)?.life === "live",
      isStopped: (id) => this.tombstones.has(id),
      isCurrent: (nodeId, sinceMs) => {
        const view = table.get(nodeId);
        return view?.isCurrent === true && view.heardMs >= sinceMs;
      },
      refresh: (nodeId) => this.refresh(nodeId),
      rank: (nodeId) => rankOf(nodeId === selfId ? own.header : table.get(nodeId)?.state?.header),
    });
    this.replicas = new ReplicaIndex(this.instances);
    this.rank = new OwnRank({
      selfId,
      startedMs: options.startedMs ?? Number(incarnation),
      nowMs: this.nowMs,
      isJoining,
      awaitsMembers: () => this.#awaitsMembers(),
      isOnlyMember,
      instances: this.instances,
    });
  }

  /** Monotonic time since an arbitrary start, in milliseconds. */
  get nowMs(): number {
    return this.clock.nowMs;
  }

  /** Number of state fetches, reschedules and instance stops that have been requested so far. */
  get counters() {
    const count = (kind: ClusterEffect["kind"]) => this.#counts.get(kind) ?? 0;
    return {
      statesFetched: count("fetch"),
      reschedules: count("reschedule"),
      instancesEnded: count("end-duplicate") + count("end-stopped"),
    };
  }

  emit(...effects: readonly ClusterEffect[]): void {
    for (const { kind } of effects) this.#counts.set(kind, (this.#counts.get(kind) ?? 0) + 1);
    this.#effects.push(...effects);
  }

  /** Marks a node's workloads for re-evaluation after a change of the node's reachability or rank. */
  touch({ state }: NodeView): void {
    for (const id of state?.workloads.keys() ?? []) this.touched.add(id);
  }

  note(nodeId: string, text: string, privateReason?: string): void {
    this.emit({ kind: "note", nodeId, text, ...privateReason && { privateReason } });
  }

  /**
   * Updates the index of instances after a change of another node's workloads. Emits an event for each change, unless this is the
   * first known state of that node.
   */
  copied(view: NodeView, ids: Iterable<string>, isFirst: boolean): void {
    for (const id of ids) {
      const after = view.state!.workloads.get(id)?.state;
      const before = this.instances.instanceOf(id, view.id)?.state;
      const change = isFirst ? undefined : changeOf(before, after);
      if (change !== undefined && !isPoolMember((after ?? before)?.sourceRequest)) {
        const name = eventName((after ?? before)?.sourceRequest);
        this.emit({ kind: "workload", nodeId: view.id, id, name, change });
      }
      this.instances.set(id, view.id, after);
      this.touched.add(id);
    }
  }

  /**
   * Updates this node's published state. Returns the deltas to announce, and whether any workload was added, removed or changed.
   */
  updateOwn(local: LocalState): { updates: StateUpdate[]; isChanged: boolean } {
    const { nowMs, wallMs, instances, touched, rank, own, selfId } = this;
    const before = new Map(own.workloads);
    const rankBefore = own.header.rank;
    const workloads = rank.state(local.workloads, nowMs);
    const { failed } = this.probes;
    const tags = failed.length === 0 ? local.tags : { ...local.tags, [TAG.conditions]: failed.join() };
    const updates = own.update({ ...local, workloads, tags, rank: rank.rank }, { steadyMs: nowMs, wallMs });
    const after = own.workloads;
    if (rankBefore !== rank.rank) { for (const id of after.keys()) touched.add(id); }
    const changed = [...new Set([...before.keys(), ...after.keys()])]
      .filter((id) => before.get(id) !== after.get(id));
    for (const id of changed) {
      instances.set(id, selfId, after.get(id)?.state);
      touched.add(id);
    }
    return { updates, isChanged: changed.length > 0 };
  }

  takeEffects(): ClusterEffect[] {
    const effects = this.#effects;
    this.#effects = [];
    return effects;
  }

  /** Returns the health conditions (faults) that a node last reported. Also works for the local node. */
  conditions(nodeId: string): readonly Condition[] {
    if (nodeId === this.selfId) return this.probes.failed;
    const view = this.table.get(nodeId);
    return conditionsOf({ header: view?.state?.header, hasBadLink: view?.hasBadLink });
  }

  /** Returns the ids of the live Hypercore nodes, including this one. */
  liveNodes(): string[] {
    const { selfId, table } = this;
    const ids = [selfId];
    for (const { id, kind, life } of table.nodes.values()) {
      if (kind === "hypercore" && life === "live") ids.push(id);
    }
    return ids;
  }

  /** Number of live Hypercore nodes, including this one. */
  get size(): number {
    return this.table.liveCount + 1;
  }

  /**
   * Returns the ids of the nodes that count toward a majority: the local node, and all members that have not
   * left. This includes members that gossip has forgotten or never reported, so that neither time nor a
   * restart can turn a minority into a majority.
   */
  electorate(): string[] {
    const { selfId, table, requests } = this;
    const ids = [selfId];
    for (const { id, kind, life, member } of table.nodes.values()) {
      if (kind === "hypercore" && life !== "left" && member.status !== "left") ids.push(id);
    }
    for (const id of requests.activeMemberIds()) {
      if (id !== selfId && table.get(id) === undefined) ids.push(id);
    }
    return ids;
  }

  /**
   * Counts the members that count toward a majority (`known`), and how many of them are reachable (`alive`).
   * Another node counts as reachable only if it is live and was heard from after `sinceMs`.
   */
  headcount(sinceMs = -Infinity): Headcount {
    const ids = this.electorate();
    const heard = ids.filter((id) => {
      const view = this.table.get(id);
      return view?.life === "live" && view.heardMs > sinceMs;
    });
    return { alive: 1 + heard.length, known: ids.length };
  }

  /** Whether the state of every live Hypercore node is known. */
  get knowsLiveNodes(): boolean {
    return this.table.nodes.values()
      .every(({ kind, life, state }) => kind !== "hypercore" || life !== "live" || state !== undefined);
  }

  /**
   * Returns whether this node should keep waiting after startup, because a member that it has not seen yet
   * may run workload instances that no live node knows about. There is no need to wait if a live node
   * publishes that it reaches a majority (`Rank.MAJORITY`). Such a node has either finished its own wait or
   * has been running for a while, so it knows of all instances.
   */
  #awaitsMembers(): boolean {
    const { table, requests, selfId } = this;
    if (!this.knowsLiveNodes) return true;
    const isSettled = ({ life, state }: NodeView) =>
      life === "live" && rankOf(state?.header) === Rank.MAJORITY;
    return !table.nodes.values().some(isSettled) &&
      [...requests.memberIds()].some((id) => id !== selfId && table.get(id)?.state === undefined);
  }

  /**
   * Whether some live members are not Hypercore agents, so that events must be hidden from them. These are
   * nodes that run the upstream Go implementation, and stock Serf agents.
   */
  get isMixed(): boolean {
    return this.table.nodes.values().some(({ kind, life }) => kind === "foreign" && life === "live");
  }

  /** Returns the rendezvous-hash ranking of all live nodes. */
  liveRanking(): Rendezvous {
    return this.#rankings.all ??= new Rendezvous(this.liveNodes());
  }

  /**
   * Returns the ranking of the live nodes that would reschedule a workload. For a replica of an application,
   * these are all live nodes; otherwise only the nodes with `respawn` enabled. The order differs for each
   * workload id (rendezvous hashing).
   */
  ranking({ sourceRequest }: WorkloadState): Rendezvous {
    if (sourceRequest?.replica !== undefined) return this.liveRanking();
    const { selfId, table, respawn } = this;
    return this.#rankings.standalone ??= new Rendezvous(
      this.liveNodes().filter((id) => {
        return id === selfId ? respawn : table.get(id)!.member.tags[TAG.respawn] === "1";
      }),
    );
  }

  /**
   * Discards the cached order in which nodes take on work such as rescheduling. Call this after the members
   * have changed.
   */
  forgetRanking(): void {
    this.#rankings = {};
  }
}

/**
 * A monotonic clock in whole milliseconds that follows the wall clock in limited steps. The limit prevents false failure detection
 * after the wall clock was set forward or this machine was suspended.
 */
export class SteadyClock {
  /** Milliseconds since an arbitrary start. */
  nowMs = 0;
  #wallMs: number | undefined;

  /**
   * Advances the clock by the wall-clock time since the last call, at most by {@linkcode MAX_CLOCK_STEP_MS}. `outerMs` is the
   * current wall-clock time. Returns the new time.
   */
  advance(outerMs: number): number {
    const wallMs = Math.floor(outerMs);
    if (this.#wallMs !== undefined) {
      this.nowMs += Math.min(Math.max(0, wallMs - this.#wallMs), MAX_CLOCK_STEP_MS);
    }
    this.#wallMs = wallMs;
    return this.nowMs;
  }

  /** Converts a time of this clock to wall-clock time, rounded up to whole milliseconds. */
  toWallMs(steadyMs: number): number {
    return (this.#wallMs ?? 0) + Math.ceil(steadyMs - this.nowMs);
  }
}
