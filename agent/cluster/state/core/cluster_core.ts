import { create, fromBinary } from "@bufbuild/protobuf";
import {
  DirectMessageSchema,
  DoubtSchema,
  HeartbeatSchema,
  type StateUpdate,
  StateUpdateSchema,
} from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import { Announcer } from "./announcer.ts";
import { type ClusterCoreOptions, CoreContext } from "./context.ts";
import {
  type ClusterEffect,
  type ClusterMember,
  type Derive,
  deriveAgain,
  type HolderReport,
  type LocalState,
  type MachineProbe,
  type ProxyProbe,
  type StateVersion,
} from "./contract.ts";
import { DuplicateWatch } from "./instances.ts";
import { Failover } from "./failover.ts";
import { FailureDetector } from "./liveness/failure_detector.ts";
import { Heartbeats } from "./liveness/heartbeats.ts";
import { LoneProxies } from "./liveness/lone_proxies.ts";
import { applyMembers, type KnownMembers } from "./member_changes.ts";
import { NameWatch } from "./names.ts";
import { type NetworkMember, NetworkPlan } from "./network_plan.ts";
import { OriginalStates } from "./original_states.ts";
import type { Headcount } from "./rank.ts";
import { type Found, type ListedInstance, type NodeSummary, Reads } from "./reads.ts";
import { Rendezvous } from "./rendezvous.ts";
import { type PlannedRoute, RoutePlan } from "./route_plan.ts";
import { Serving, type ServingRevision } from "./service_plan.ts";
import type { NodeView } from "./state_table.ts";
import { StateTracker } from "./state_tracker.ts";
import { Switching } from "./switching.ts";
import { GOSSIP } from "./tags.ts";
import { TombstoneWatch } from "./tombstone_watch.ts";
import type { WitnessQuestion } from "./liveness/witnesses.ts";
import { type Condition, conditionText, type ProbeResults } from "./liveness/conditions.ts";

/** Least time between two effects `message-refused`, so that a member cannot fill the log; milliseconds. */
const REFUSAL_REPORT_MS = 60_000;

/**
 * Cluster logic of a node, as a state machine without I/O. Takes inputs and the time (`nowMs`, milliseconds since the epoch) and
 * returns effects, which the driver performs. The driver must call {@linkcode ClusterCore.tick} at {@linkcode nextWakeMs}.
 */
export class ClusterCore {
  readonly #context: CoreContext;
  readonly #announcer: Announcer;
  readonly #sync: StateTracker;
  readonly #detector: FailureDetector;
  readonly #heartbeats: Heartbeats;
  readonly #stopped: TombstoneWatch;
  readonly #duplicates: DuplicateWatch;
  readonly #names: NameWatch;
  readonly #proxies: LoneProxies;
  readonly #failover: Failover;
  readonly #serving = new Serving();
  readonly #switching: Switching;
  readonly #routes: RoutePlan;
  readonly #networks: NetworkPlan;
  readonly #originals: OriginalStates;
  readonly #reads: Reads;
  readonly #derive: Derive;
  readonly #recordsDigest: () => bigint;
  #refusalReportedMs = -Infinity;
  #local: LocalState | undefined;
  #selfMember: ClusterMember | undefined;
  #members: KnownMembers | undefined;
  /** What the records said of the members at the last count; undefined before the first list of members. */
  #counted: Iterable<string> | undefined;

  /** Throws an Error if the stored tombstones in `options` are invalid. */
  constructor(options: ClusterCoreOptions) {
    const { node, random } = options;
    const context = this.#context = new CoreContext(options);
    const { selfId, own, instances } = context;
    const records = this.#recordsDigest = options.recordsDigest ?? (() => 0n);
    this.#derive = options.derive ?? deriveAgain;
    this.#announcer = new Announcer({
      own,
      random,
      isMixed: () => context.isMixed,
      records,
    });
    this.#stopped = new TombstoneWatch(context, (tombstone) => {
      this.#announce(own.bury(tombstone, context.wallMs));
    });
    this.#sync = new StateTracker(context, {
      tombstones: (tombstones, from) => this.#stopped.learn(tombstones, from),
      heard: (view, channel) => this.#detector.heard(view, channel),
    });
    const proxies = this.#proxies = new LoneProxies(context, options.lastProxyOf);
    this.#detector = new FailureDetector(context, {
      ask: (nodeIds) => this.#heartbeats.ask(nodeIds),
      isUnresponsive: (nodeId) => this.#sync.isUnresponsive(nodeId),
      gossipDoubt: (nodeId, silentMs) =>
        context.emit(this.#announcer.doubt({ nodeId, silentMs, watcherId: selfId })),
      lifeChanged: (view, machine) => {
        proxies.changed(view, machine);
        this.#lifeChanged(view);
      },
    });
    this.#heartbeats = new Heartbeats(context, { tracker: this.#sync, detector: this.#detector, records });
    this.#duplicates = new DuplicateWatch({ selfId, instances });
    this.#names = new NameWatch({ selfId, instances });
    this.#failover = new Failover(context, {
      quorum: options.respawnQuorum,
      serving: this.#serving,
      hasProxy: (nodeId) => proxies.isUp(nodeId),
      bury: (id, generation) => this.#stopped.stop(id, generation),
    });
    const switching = this.#switching = new Switching({
      instances,
      serving: this.#serving,
      isStopped: (id) => this.isStopped(id),
      unattended: (id) => proxies.served(id),
      failsOverSoon: (id) => this.#failover.isImminent(id),
    });
    this.#routes = new RoutePlan({
      selfId,
      instances,
      serving: this.#serving,
      switching,
      unattended: (id) => proxies.served(id),
      presumed: (id) => context.absent.presumed(id),
      onInvalid: (id, error) => context.emit({ kind: "message-refused", name: `workload ${id}`, error }),
    });
    this.#networks = new NetworkPlan({ selfId, instances, serving: this.#serving, switching });
    this.#originals = new OriginalStates(context, node.name);
    this.#reads = new Reads(context, node);
    if (options.tombstones !== undefined) {
      this.#context.tombstones.load(options.tombstones, options.nowMs);
      for (const tombstone of this.#context.tombstones.own()) own.add(tombstone, options.nowMs);
    }
  }

  // ---- Inputs.

  /** Handles a change of this node's state. Workloads are compared by reference, so an unchanged one must be the same object. */
  localChanged(nowMs: number, local: LocalState): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#local = local;
      this.#updateOwn();
    });
  }

  /** Handles a change of the results of this node's probes. */
  probed(nowMs: number, results: ProbeResults): ClusterEffect[] {
    return this.#input(nowMs, () => {
      const hadBadLink = this.hasBadLink;
      this.#context.probes = results;
      this.#updateOwn();
      if (hadBadLink && !this.hasBadLink) this.#sync.retryNow(this.#context.table.nodes.keys());
      // Only a heartbeat is small enough for a bad link.
      if (this.hasBadLink !== hadBadLink) {
        this.#heartbeats.ask(this.#context.ring.watchers().map(({ id }) => id));
        this.#announcer.refute(this.#context.nowMs);
      }
    });
  }

  /**
   * Handles a change of the membership. `members` is the complete list, including this node. The workloads of a node that has failed
   * lose their routes unless its proxy serves on, and are passed to {@linkcode Failover.check}.
   */
  members(nowMs: number, members: readonly ClusterMember[]): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#selfMember = members.find(({ id }) => id === this.#context.selfId);
      const change = applyMembers(this.#context, members, this.#members);
      this.#members = change.known;
      if (change.isRingChanged) this.#context.ring.changed();
      this.#detector.membersChanged();
      for (const view of change.appeared) {
        this.#sync.appeared(view);
        this.#failover.witnesses.forget(view.id);
      }
      for (const { id } of change.disappeared) this.#sync.disappeared(id);
      for (const view of change.forgotten) {
        this.#sync.forgotten(view.id);
        this.#failover.witnesses.forget(view.id);
        this.#originals.forget(view);
      }
      const changed = [...change.appeared, ...change.disappeared, ...change.forgotten];
      for (const view of changed) this.#proxies.changed(view);
      this.#context.absent.changed(changed);
      if (change.appeared.length > 0) this.#failover.onCapacityChanged();
      if (change.isRankingChanged) this.#rankingChanged();
      this.#count();
    });
  }

  /** Handles a gossip user event, including this node's own. */
  userEvent(nowMs: number, name: string, payload: Uint8Array): ClusterEffect[] {
    return this.#input(nowMs, () => {
      try {
        const derive = this.#derive;
        if (name === GOSSIP.stateDelta) {
          this.#sync.event(derive(payload, undefined, () => fromBinary(StateUpdateSchema, payload)));
        } else if (name === GOSSIP.heartbeat) {
          this.#sync.heartbeat(
            derive(payload, undefined, () => fromBinary(HeartbeatSchema, payload)),
            "gossip",
          );
        } else if (name === GOSSIP.doubt) {
          const doubt = derive(payload, undefined, () => fromBinary(DoubtSchema, payload));
          if (doubt.nodeId === this.#context.selfId) this.#announcer.refute(this.#context.nowMs);
          else this.#detector.doubted(doubt);
        } else if (name === GOSSIP.stateBroadcast) this.#originals.receive(payload);
      } catch (error) {
        this.#refuse(name, error);
      }
    });
  }

  /** Handles the payload of another node's effect `direct`. */
  direct(nowMs: number, payload: Uint8Array): ClusterEffect[] {
    return this.#input(nowMs, () => {
      try {
        this.#heartbeats.received(fromBinary(DirectMessageSchema, payload));
      } catch (error) {
        this.#refuse("direct", error);
      }
    });
  }

  /** Handles the result of the effect `fetch`. */
  fetched(nowMs: number, nodeId: string, answer: StateUpdate | Error): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#sync.fetched(nodeId, answer);
      // Its watchers may have doubted it before this node joined, and no summary covers a node whose state is unknown.
      const view = this.#context.table.get(nodeId);
      if (answer instanceof Error && view !== undefined && view.state === undefined) {
        this.#detector.check(view);
      }
    });
  }

  /**
   * Handles a member's report of the incarnation that it knows of this node. A higher one is that of a clone, whose state the member
   * would keep for ever. The report is not signed, so it raises the incarnation no further than a restart would.
   */
  knownAs(nowMs: number, incarnation: bigint): ClusterEffect[] {
    const { own } = this.#context;
    if (incarnation <= own.at.incarnation || incarnation > nowMs) return [];
    return this.#input(nowMs, () => own.outbid(incarnation, nowMs));
  }

  /** Handles the result of the effect `probe-machine`. */
  machineIsSilent(nowMs: number, probe: MachineProbe): ClusterEffect[] {
    return this.#input(nowMs, () => this.#detector.machineIsSilent(probe));
  }

  /** Handles the result of the effect `probe-proxy`. */
  proxyProbed(nowMs: number, probe: ProxyProbe, isOpen: boolean): ClusterEffect[] {
    return this.#input(nowMs, () => this.#proxies.probed(probe, isOpen));
  }

  /** Handles one of the states received from the node `from` by the effect `fetch-all`. */
  learned(nowMs: number, update: StateUpdate, from: string): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#sync.learned(update, from);
      this.#proxies.learned(update);
    });
  }

  /** Handles the completion of the effect `fetch-all`; `error` is set if it failed. */
  learnedAll(nowMs: number, nodeId: string, error?: Error): ClusterEffect[] {
    return this.#input(nowMs, () => this.#sync.learnedAll(nodeId, error));
  }

  /** Handles the result of the effect `reschedule`; `error` is set if no node accepted the workload. */
  rescheduled(
    nowMs: number,
    result: { id: string; generation: bigint; error?: Error; isContended?: boolean },
  ): ClusterEffect[] {
    return this.#input(nowMs, () => {
      const { id, generation, error, isContended } = result;
      this.#failover.rescheduled(id, { generation, ok: error === undefined && !isContended, isContended });
      if (error) {
        this.#context.emit({
          kind: "note",
          nodeId: this.#context.selfId,
          text: error.message,
          isShared: true,
        });
      }
    });
  }

  /** Reschedules mirrored workloads of the node `from`, which may still be reachable. */
  evacuate(nowMs: number, { ids, from }: { ids: readonly string[]; from: string }): ClusterEffect[] {
    return this.#input(nowMs, () => ids.forEach((id) => this.#failover.evacuate(id, from)));
  }

  /** Handles the result of the effect `ask-mirrors`. */
  mirrorsAnswered(nowMs: number, nodeId: string, report: HolderReport): ClusterEffect[] {
    return this.#input(nowMs, () => this.#failover.unattended.answered(nodeId, report));
  }

  /** Must be called before this node first applies its published ports; see `AbsentNodes.presume`. */
  beginServing(nowMs: number): ClusterEffect[] {
    return this.#input(nowMs, () => this.#context.absent.presume());
  }

  /** Handles the result of the effect `ask-witness`. */
  witnessed(nowMs: number, question: WitnessQuestion, unreachable: readonly string[]): ClusterEffect[] {
    // A small answer can pass a bad link, and does not show that its node can serve.
    const view = this.#context.table.get(question.nodeId);
    if (view?.hasBadLink && view.life !== "live") return [];
    return this.#input(nowMs, () => this.#failover.witnesses.answered(question, unreachable));
  }

  /**
   * Creates a workload's tombstone. Must be called before the workload's container is stopped. Otherwise, if the node fails in
   * between, the workload is rescheduled.
   */
  tombstone(nowMs: number, stopped: { id: string; generation: bigint }): ClusterEffect[] {
    return this.#input(nowMs, () => this.#stopped.stop(stopped.id, stopped.generation));
  }

  /** Broadcasts a record that this node has written. */
  recordWritten(nowMs: number, message: Uint8Array): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#context.emit(...this.#announcer.recordWritten(message, this.#context.nowMs));
    });
  }

  /** Selects which replicas of an application receive requests: those of `revision`, or all replicas if `revision` is undefined. */
  serve(nowMs: number, application: string, revision: ServingRevision | undefined): ClusterEffect[] {
    return this.#input(nowMs, () => {
      if (!this.#serving.set(application, revision)) return;
      for (const id of this.#context.replicas.of(application)) this.#failover.check(id);
      this.#switching.reconsider();
      this.#routes.servingChanged(application);
      this.#networks.servingChanged(application);
    });
  }

  /** Has the routes applied again after a change of the records that contain the rules of an application's services. */
  rulesChanged(nowMs: number, application: string): ClusterEffect[] {
    return this.#input(nowMs, () => this.#routes.servingChanged(application));
  }

  /** Records that a request to stop a workload was sent to a node that runs the Go original. */
  stopAsked(nowMs: number, id: string): ClusterEffect[] {
    return this.#input(nowMs, () => this.#originals.stopAsked(id));
  }

  /** Performs all work that is due at `nowMs`. */
  tick(nowMs: number): ClusterEffect[] {
    return this.#input(nowMs, () => {});
  }

  /** Returns the time of the next {@linkcode tick}, milliseconds since the epoch. */
  nextWakeMs(): number {
    const { clock } = this.#context;
    const steadyMs = Math.min(
      this.#announcer.nextMs(),
      this.#heartbeats.nextMs(),
      this.#detector.nextMs(),
      this.#proxies.nextMs(),
      this.#sync.nextMs(),
      this.#stopped.nextMs(),
      this.#duplicates.nextMs(),
      this.#names.nextMs(),
      this.#failover.nextMs(),
      this.#switching.nextMs(),
      this.#originals.nextMs(),
      this.#context.rank.nextMs(),
      this.#context.own.quietDueMs ?? Infinity,
    );
    return clock.toWallMs(Math.max(steadyMs, clock.nowMs));
  }

  // ---- Reads.

  /** Returns all nodes, this one first. */
  nodes(): NodeSummary[] {
    return this.#reads.nodes(this.#selfMember);
  }

  /** Returns the addresses of the few live nodes that watch this one. */
  watcherAddresses(): ClusterMember["address"][] {
    return this.#context.ring.watchers().map(({ member }) => member.address);
  }

  /** Returns the reachability of another node; undefined if it is not in the member list. */
  lifeOf(nodeId: string): NodeSummary["life"] | undefined {
    return this.#context.table.get(nodeId)?.life;
  }

  /** Returns the latest known version of a node's state, and the root hash of this state. */
  root(nodeId: string): (StateVersion & { root: Uint8Array }) | undefined {
    return this.#reads.root(nodeId);
  }

  /** Further queries, for the history of incidents. */
  get reads(): Pick<Reads, "conditions" | "instances" | "presence" | "workloadIds"> {
    return this.#reads;
  }

  /** See `UnattendedWorkloads.writtenMs`; milliseconds since the epoch. */
  unattendedWriteMs(id: string): number | undefined {
    const steadyMs = this.#failover.unattended.writtenMs(id);
    return steadyMs && this.#context.clock.toWallMs(steadyMs);
  }

  /** Returns whether and where the proxy of an unreachable node serves, and when it has last answered, in milliseconds since the epoch. */
  loneProxy(nodeId: string): { isUp: boolean; answeredMs?: number; address?: ProxyProbe["address"] } {
    const steadyMs = this.#proxies.answeredMs(nodeId);
    return {
      address: this.#proxies.addressOf(nodeId),
      isUp: this.#proxies.isUp(nodeId),
      answeredMs: steadyMs && this.#context.clock.toWallMs(steadyMs),
    };
  }

  /** Returns the highest-ranked instance of every workload, oldest workload first. */
  list(): ListedInstance[] {
    return this.#reads.list();
  }

  /** Returns the highest-ranked instance of each replica of an application. */
  replicas(application: string): ListedInstance[] {
    return this.#context.replicas.of(application).flatMap((id) => this.#reads.instances(id).slice(0, 1));
  }

  /** Finds a workload by id, name or id prefix, in this order. */
  find(idOrPrefixOrName: string): Found {
    return this.#reads.find(idOrPrefixOrName);
  }

  /** Returns the workload with this name, even if its node is unreachable. If there are several, returns the oldest. */
  named(name: string): ListedInstance | undefined {
    return this.#reads.named(name);
  }

  /** See {@linkcode Failover.isStillDue}. */
  isRescheduleDue(id: string): boolean {
    return this.#failover.isStillDue(id);
  }

  /** Returns the subset of `nodeIds` that this node cannot reach. */
  unreachable(nodeIds: readonly string[]): string[] {
    const { selfId, table } = this.#context;
    return nodeIds.filter((id) => id !== selfId && table.get(id)?.life !== "live");
  }

  /** Reports whether a workload has a tombstone, because it was stopped permanently. */
  isStopped(id: string): boolean {
    return this.#context.tombstones.has(id);
  }

  /** See {@linkcode DuplicateWatch.isReplaced}. */
  isReplaced(id: string): boolean {
    return this.#duplicates.isReplaced(id);
  }

  /** Returns the arbiters of a key: the `count` highest-ranked live nodes by rendezvous hashing. Can include this node. */
  arbiters(key: string, count: number): readonly string[] {
    return new Rendezvous(this.#context.liveNodes()).first(key, count);
  }

  /** Returns all routes. The result is the same array until a `routes` effect announces a change. */
  routes(): readonly PlannedRoute[] {
    return this.#routes.list();
  }

  /** Returns the members of this node's private networks. A `networks` effect announces changes of the result. */
  networkMembers(): readonly NetworkMember[] {
    return this.#networks.list();
  }

  /** Whether this node has joined other nodes and received the states of all live nodes. */
  get hasJoined(): boolean {
    return this.#sync.hasJoined;
  }

  /** Routes, outages and services by group, and published ports. A `routes` effect announces changes. */
  get routePlan(): Omit<RoutePlan, "touch" | "servingChanged" | "update" | "list"> {
    return this.#routes;
  }

  /** Returns the response to `FetchState`: the changes of this node's state since a version, or the whole state. */
  ownUpdate(since?: StateVersion): StateUpdate {
    return this.#context.own.since(since);
  }

  /** Yields the response to `FetchStates`: this node's state, and all known states of other nodes. */
  *updates(): Generator<StateUpdate> {
    yield create(StateUpdateSchema, {
      ...this.#context.own.whole(),
      knownTombstones: this.#context.tombstones.all(),
      records: this.#recordsDigest(),
    });
    yield* this.#context.table.updates();
  }

  /** Returns the name of a node, also of an absent one; undefined if the node is unknown. */
  nodeName(nodeId: string): string | undefined {
    return this.#reads.nodeName(nodeId);
  }

  /** Serializes the tombstones for storage on disk. */
  tombstones(): string {
    return this.#context.tombstones.serialise();
  }

  /** See {@linkcode CoreContext.electorate}. */
  electorate(): string[] {
    return this.#context.electorate();
  }

  /** Number of reachable members and of all known members. A majority is more than half of the known ones. */
  get headcount(): Headcount {
    return this.#context.headcount();
  }

  /** Whether this node has quorum: it can reach more than half of the known members. */
  get hasMajority(): boolean {
    return this.#context.rank.hasMajority;
  }

  /** Whether this node's link passes only small packets, so that it hears the others but exchanges no records with them. */
  get hasBadLink(): boolean {
    return this.#context.probes.failed.includes("network");
  }

  /** Whether this node has a bad link and another live one has not, so that it counts as failed there. */
  get hasWorseLink(): boolean {
    return this.hasBadLink &&
      this.#context.ring.others.some(({ life, hasBadLink }) => life === "live" && !hasBadLink);
  }

  /** The conditions for which this node admits no workload. A bad link that all have is none, because no other node would do better. */
  get barringConditions(): Condition[] {
    return this.#context.probes.failed.filter((each) => each !== "network" || this.hasWorseLink);
  }

  /** Ids of the members that the next agent takes for stopped, not failed, until it has seen them, if this one is stopped now. */
  get leftBehind(): string[] {
    return this.#context.absent.leftBehind;
  }

  /** Version of this node's state. */
  get version(): StateVersion {
    return this.#context.own.at;
  }

  /** Sizes of all data structures that can grow, and error counters. */
  get sizes() {
    return {
      nodes: this.#context.table.nodes.size,
      workloads: this.#context.instances.size,
      absentNodes: this.#context.absent.size,
      duplicates: this.#duplicates.size,
      names: this.#names.size,
      refused: this.#sync.refused + this.#originals.refused,
      watchedNodes: this.#detector.size,
      ...this.#sync.sizes,
      ...this.#stopped.sizes,
      ...this.#failover.sizes,
    };
  }

  /** Event counters for the metrics. */
  get counters() {
    return { broadcastsSkipped: this.#announcer.skipped + this.#heartbeats.sent, ...this.#context.counters };
  }

  // ---- Processing of an input.

  #input(wallMs: number, run: () => void): ClusterEffect[] {
    this.#context.wallMs = wallMs;
    this.#context.clock.advance(wallMs);
    run();
    this.#settle();
    return this.#context.takeEffects();
  }

  #refuse(name: string, error: unknown): void {
    this.#sync.refused++;
    const { nowMs } = this.#context;
    if (nowMs < this.#refusalReportedMs + REFUSAL_REPORT_MS) return;
    this.#refusalReportedMs = nowMs;
    this.#context.emit({ kind: "message-refused", name, error });
  }

  /** Ends each input: re-evaluates the workloads that it has touched, and lets each state machine emit the effects that are due. */
  #settle(): void {
    const { nowMs, touched, rank, requests } = this.#context;
    if (this.#counted !== undefined && this.#counted !== requests.activeMemberIds()) this.#count();
    this.#detector.tick();
    this.#proxies.tick();
    this.#checkTouched();
    const isSettled = rank.settle(nowMs);
    if (isSettled || nowMs >= (this.#context.own.quietDueMs ?? Infinity)) this.#updateOwn();
    this.#sync.tick();
    this.#stopped.tick();
    this.#failover.tick();
    this.#originals.tick();
    for (const lost of this.#duplicates.due(nowMs)) {
      const generation = this.#context.own.workloads.get(lost.id)?.state.generation ?? 0n;
      this.#context.emit({ kind: "end-duplicate", generation, ...lost });
    }
    for (const lost of this.#names.due(nowMs)) this.#context.emit({ kind: "lose-name", ...lost });
    this.#context.emit(...this.#announcer.tick(nowMs));
    this.#heartbeats.tick();
    if (touched.size > 0) this.#checkTouched();
    for (const id of this.#switching.update(nowMs)) {
      this.#routes.touch(id);
      this.#networks.touch(id);
    }
    if (this.#routes.update()) this.#context.emit({ kind: "routes" });
    if (this.#networks.update()) this.#context.emit({ kind: "networks" });
    for (const name of this.#context.replicas.takeChanged()) {
      this.#context.emit({ kind: "application", name });
    }
  }

  #checkTouched(): void {
    const { nowMs, touched } = this.#context;
    for (const id of touched) {
      this.#duplicates.check(id, nowMs);
      this.#names.check(id, nowMs);
      this.#stopped.check(id);
      this.#proxies.check(id);
      this.#failover.check(id);
      this.#switching.touch(id);
      this.#routes.touch(id);
      this.#networks.touch(id);
      this.#context.replicas.touch(id);
    }
    touched.clear();
  }

  #updateOwn(): void {
    if (this.#local === undefined) return;
    const { updates, isChanged } = this.#context.updateOwn(this.#local);
    if (isChanged) this.#failover.replan();
    this.#announce(updates);
  }

  #announce(updates: readonly StateUpdate[]): void {
    this.#context.emit(...this.#announcer.changed(updates, this.#context.nowMs));
  }

  #lifeChanged(view: NodeView): void {
    const fault = view.hasBadLink ? `counts as failed: ${conditionText(["network"])}` : "sends no heartbeats";
    const change = view.life === "live" ? "sends heartbeats again" : fault;
    this.#context.note(view.id, `Node "${view.member.name}" ${change}`);
    this.#context.touch(view);
    this.#context.absent.changed([view]);
    this.#rankingChanged();
    this.#count();
  }

  /** Checks whether this node has lost or regained a majority of the members, and updates its published state accordingly. */
  #count(): void {
    const { nowMs, rank, requests } = this.#context;
    this.#counted = requests.activeMemberIds();
    const count = this.#context.headcount();
    const change = rank.counted(count, nowMs);
    if (change === undefined) return;
    this.#switching.reconsider();
    if (change === "lost") this.#failover.majorityLost(count);
    else this.#context.absent.restartTimers();
    this.#updateOwn();
  }

  #rankingChanged(): void {
    this.#context.forgetRanking();
    this.#failover.replan();
  }
}
