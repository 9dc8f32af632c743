import { create, fromBinary } from "@bufbuild/protobuf";
import {
  DirectMessageSchema,
  DoubtSchema,
  HeartbeatSchema,
  type StateUpdate,
  StateUpdateSchema,
} from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { StateBroadcaster } from "./broadcast/state_broadcaster.ts";
import { type ClusterCoreOptions, CoreContext } from "./context.ts";
import {
  type ClusterEffect,
  type ClusterMember,
  type Derive,
  deriveAgain,
  type LocalState,
  type MachineProbe,
  type PrimaryReport,
  type ProxyProbe,
  type StateVersion,
} from "./contract.ts";
import { DuplicateWatch } from "./instances.ts";
import { Failover } from "./failover/failover.ts";
import { FailureDetector } from "./liveness/failure_detector.ts";
import { Heartbeats } from "./liveness/heartbeats.ts";
import { AgentlessProxies } from "./liveness/agentless_proxies.ts";
import { applyMembers, type KnownMembers } from "./member_changes.ts";
import { NameWatch } from "./names.ts";
import { type NetworkMember, NetworkPlan } from "./routing/network_plan.ts";
import { UpstreamStates } from "./broadcast/upstream_states.ts";
import type { Headcount } from "./rank.ts";
import { type Found, type ListedInstance, type NodeSummary, Reads } from "./reads.ts";
import { Rendezvous } from "./rendezvous.ts";
import { type PlannedRoute, RoutePlan } from "./routing/route_plan.ts";
import { Serving, type ServingRevision } from "./routing/service_plan.ts";
import type { NodeView } from "./state_table.ts";
import { StateTracker } from "./broadcast/state_tracker.ts";
import { type Availability, TemporaryUnavailability } from "./routing/temporary_unavailability.ts";
import { GOSSIP } from "./tags.ts";
import { TombstoneWatch } from "./tombstone_watch.ts";
import type { WitnessQuestion } from "./liveness/witnesses.ts";
import { type Condition, conditionText, type ProbeResults } from "./liveness/conditions.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";

/**
 * Minimum interval between two `message-refused` effects, in milliseconds, so that a member cannot flood the
 * log.
 */
const REFUSAL_REPORT_MS = 60_000;

/**
 * Cluster logic of a node, as a state machine without I/O. Takes inputs and the time (`nowMs`, in
 * milliseconds since the Unix epoch) and returns effects, which the driver performs. The driver must call
 * {@linkcode ClusterCore.tick} at {@linkcode nextWakeMs}.
 */
export class ClusterCore {
  readonly #context: CoreContext;
  readonly #broadcaster: StateBroadcaster;
  readonly #sync: StateTracker;
  readonly #detector: FailureDetector;
  readonly #heartbeats: Heartbeats;
  readonly #stopped: TombstoneWatch;
  readonly #duplicates: DuplicateWatch;
  readonly #names: NameWatch;
  readonly #proxies: AgentlessProxies;
  readonly #failover: Failover;
  readonly #serving = new Serving();
  readonly #unavailability: TemporaryUnavailability;
  readonly #routes: RoutePlan;
  readonly #networks: NetworkPlan;
  readonly #upstreamStates: UpstreamStates;
  readonly #reads: Reads;
  readonly #derive: Derive;
  readonly #recordsDigest: () => bigint;
  #refusalReportedMs = -Infinity;
  #changeCount = 0;
  #local: LocalState | undefined;
  #selfMember: ClusterMember | undefined;
  #members: KnownMembers | undefined;
  /**
   * The list of active member ids that was used when this node last checked whether it reaches a majority.
   * Undefined until the first member list arrives.
   */
  #counted: Iterable<string> | undefined;

  /** Throws an Error if the stored tombstones in `options` are invalid. */
  constructor(options: ClusterCoreOptions) {
    const { node, random } = options;
    const context = this.#context = new CoreContext(options);
    const { selfId, own, instances } = context;
    const records = this.#recordsDigest = options.recordsDigest ?? (() => 0n);
    this.#derive = options.derive ?? deriveAgain;
    this.#broadcaster = new StateBroadcaster({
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
    const proxies = this.#proxies = new AgentlessProxies(context, options.lastProxyOf);
    this.#detector = new FailureDetector(context, {
      ask: (nodeIds) => this.#heartbeats.ask(nodeIds),
      isUnresponsive: (nodeId) => this.#sync.isUnresponsive(nodeId),
      gossipDoubt: (nodeId, silentMs) =>
        context.emit(this.#broadcaster.doubt({ nodeId, silentMs, watcherId: selfId })),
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
      isSuspended: options.isSuspended,
      bury: (id, generation) => this.#stopped.stop(id, generation),
    });
    const unavailability = this.#unavailability = new TemporaryUnavailability({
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
      unavailability,
      unattended: (id) => proxies.served(id),
      presumed: (id) => context.absent.presumed(id),
      onInvalid: (id, error) => context.emit({ kind: "message-refused", name: `workload ${id}`, error }),
    });
    this.#networks = new NetworkPlan({ selfId, instances, serving: this.#serving, unavailability });
    this.#upstreamStates = new UpstreamStates(context, node.name);
    this.#reads = new Reads(context, node);
    if (options.tombstones !== undefined) {
      this.#context.tombstones.load(options.tombstones, options.nowMs);
      for (const tombstone of this.#context.tombstones.own()) own.add(tombstone, options.nowMs);
    }
  }

  // ---- Inputs.

  /**
   * Handles a change of this node's state. Workloads are compared by reference, so an unchanged workload must
   * be the same object.
   */
  localChanged(nowMs: number, local: LocalState): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#local = local;
      this.#updateOwn();
    });
  }

  /** Handles new results of the health probes that this node runs on itself. */
  probed(nowMs: number, results: ProbeResults): ClusterEffect[] {
    return this.#input(nowMs, () => {
      const hadBadLink = this.hasBadLink;
      this.#context.probes = results;
      this.#updateOwn();
      if (hadBadLink && !this.hasBadLink) this.#sync.retryNow(this.#context.table.nodes.keys());
      // Announce the change of the link's health with heartbeats, because only they are small enough to pass
      // a link that drops large packets.
      if (this.hasBadLink !== hadBadLink) {
        this.#heartbeats.ask(this.#context.ring.watchers().map(({ id }) => id));
        this.#broadcaster.refute(this.#context.nowMs);
      }
    });
  }

  /** Sets whether this node also reschedules standalone workloads of failed nodes. */
  setRespawn(nowMs: number, respawn: boolean): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#context.respawn = respawn;
      this.#rankingChanged();
    });
  }

  /**
   * Handles a change of the membership. `members` is the complete list, including this node. The workloads of
   * a failed node are passed to {@linkcode Failover.check}, and lose their routes unless the node's proxy is
   * still serving.
   */
  members(nowMs: number, members: readonly ClusterMember[]): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#selfMember = members.find(({ id }) => id === this.#context.selfId);
      this.#changeCount++;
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
        this.#upstreamStates.forget(view);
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
          if (doubt.nodeId === this.#context.selfId) this.#broadcaster.refute(this.#context.nowMs);
          else this.#detector.doubted(doubt);
        } else if (name === GOSSIP.stateBroadcast) this.#upstreamStates.receive(payload);
      } catch (error) {
        this.#refuse(name, error);
      }
    });
  }

  /** Handles a message that another node has sent directly to this node with the `direct` effect. */
  direct(nowMs: number, payload: Uint8Array): ClusterEffect[] {
    return this.#input(nowMs, () => {
      try {
        this.#heartbeats.received(fromBinary(DirectMessageSchema, payload));
      } catch (error) {
        this.#refuse("direct", error);
      }
    });
  }

  /**
   * Handles the result of fetching another node's published state, which this state machine requested with
   * the effect `fetch`.
   */
  fetched(nowMs: number, nodeId: string, answer: StateUpdate | Error): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#sync.fetched(nodeId, answer);
      // If the fetch failed and this node has no state of that node at all, check directly whether it is
      // alive. Its failure may have been announced before this node joined, and the comparison of heartbeats
      // with other nodes covers only nodes whose state is known.
      const view = this.#context.table.get(nodeId);
      if (answer instanceof Error && view !== undefined && view.state === undefined) {
        this.#detector.check(view);
      }
    });
  }

  /**
   * Handles a member's report of the incarnation number that it has stored for this node.
   *
   * If that number is higher than this node's own, it came from a clone of this machine. The member would
   * then ignore this node's states as outdated, so this node raises its incarnation above the number.
   *
   * Incarnations are normally start times. A number in the future is ignored, because the report is not
   * signed and could be forged.
   */
  knownAs(nowMs: number, incarnation: bigint): ClusterEffect[] {
    const { own } = this.#context;
    if (incarnation <= own.at.incarnation || incarnation > nowMs) return [];
    return this.#input(nowMs, () => own.outbid(incarnation, nowMs));
  }

  /** Called when a TCP probe of another node's machine (the effect `probe-machine`) has got no response. */
  machineIsSilent(nowMs: number, probe: MachineProbe): ClusterEffect[] {
    return this.#input(nowMs, () => this.#detector.machineIsSilent(probe));
  }

  /**
   * Handles the result of probing the proxy of a node whose agent is unreachable (the effect `probe-proxy`).
   * `isOpen` says whether the proxy's port accepted the connection.
   */
  proxyProbed(nowMs: number, probe: ProxyProbe, isOpen: boolean): ClusterEffect[] {
    return this.#input(nowMs, () => this.#proxies.probed(probe, isOpen));
  }

  /**
   * Handles one node's published state, received from the node `from` in response to this node's request for
   * the states of all nodes (the effect `fetch-all`).
   */
  learned(nowMs: number, update: StateUpdate, from: string): ClusterEffect[] {
    return this.#input(nowMs, () => {
      this.#sync.learned(update, from);
      this.#proxies.learned(update);
    });
  }

  /**
   * Called when the request for the states of all nodes (the effect `fetch-all`) to the node `nodeId` has
   * ended. `error` is set if it failed.
   */
  learnedAll(nowMs: number, nodeId: string, error?: Error): ClusterEffect[] {
    return this.#input(nowMs, () => this.#sync.learnedAll(nodeId, error));
  }

  /** Handles the result of the effect `reschedule`; `error` is set if no node accepted the workload, and its cause says why. */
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
          privateReason: error.cause === undefined ? undefined : reasonOf(error.cause),
          isShared: true,
        });
      }
    });
  }

  /** Reschedules mirrored workloads of the node `from`, which may still be reachable. */
  evacuate(nowMs: number, { ids, from }: { ids: readonly string[]; from: string }): ClusterEffect[] {
    return this.#input(nowMs, () => ids.forEach((id) => this.#failover.evacuate(id, from)));
  }

  /**
   * Handles the mirror nodes' report on whether an unreachable node is still writing to them (the effect
   * `ask-mirrors`).
   */
  mirrorsAnswered(nowMs: number, nodeId: string, report: PrimaryReport): ClusterEffect[] {
    return this.#input(nowMs, () => this.#failover.unattended.answered(nodeId, report));
  }

  /**
   * Presumes that the mirrored workloads of nodes with unknown state are still running, so that their
   * published ports stay open; see `AbsentNodes.presume`. Must be called before this node first applies its
   * published ports.
   */
  beginServing(nowMs: number): ClusterEffect[] {
    return this.#input(nowMs, () => this.#context.absent.presume());
  }

  /**
   * Handles the response of a witness, a node that was asked to confirm the failure of other nodes.
   * `unreachable` lists the nodes that the witness cannot reach either.
   */
  witnessed(nowMs: number, question: WitnessQuestion, unreachable: readonly string[]): ClusterEffect[] {
    // Ignore a witness (a node asked to confirm a failure) that itself counts as failed because its link
    // drops large packets. Its small response can pass such a link, and does not prove that the node works.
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
      this.#context.emit(...this.#broadcaster.recordWritten(message, this.#context.nowMs));
    });
  }

  /** Selects which replicas of an application receive requests: those of `revision`, or all replicas if `revision` is undefined. */
  serve(nowMs: number, application: string, revision: ServingRevision | undefined): ClusterEffect[] {
    return this.#input(nowMs, () => {
      if (!this.#serving.set(application, revision)) return;
      for (const id of this.#context.replicas.of(application)) {
        this.#failover.check(id);
        this.#networks.touch(id);
      }
      this.#unavailability.reconsider();
      this.#routes.servingChanged(application);
      this.#networks.servingChanged(application);
    });
  }

  /**
   * Triggers an update of an application's routes. Called when the records with the routing rules of its
   * services have changed.
   */
  rulesChanged(nowMs: number, application: string): ClusterEffect[] {
    return this.#input(nowMs, () => this.#routes.servingChanged(application));
  }

  /** Performs all work that is due at `nowMs`. */
  tick(nowMs: number): ClusterEffect[] {
    return this.#input(nowMs, () => {});
  }

  /** Returns when {@linkcode tick} must be called next, in milliseconds since the Unix epoch. */
  nextWakeMs(): number {
    const { clock } = this.#context;
    const steadyMs = Math.min(
      this.#broadcaster.nextMs(),
      this.#heartbeats.nextMs(),
      this.#detector.nextMs(),
      this.#proxies.nextMs(),
      this.#sync.nextMs(),
      this.#stopped.nextMs(),
      this.#duplicates.nextMs(),
      this.#names.nextMs(),
      this.#failover.nextMs(),
      this.#unavailability.nextMs(),
      this.#upstreamStates.nextMs(),
      this.#context.rank.nextMs(),
      this.#context.own.quietDueMs ?? Infinity,
    );
    return clock.toWallMs(Math.max(steadyMs, clock.nowMs));
  }

  // ---- Reads.

  /** Returns all nodes, with the local node first. */
  nodes(): NodeSummary[] {
    return this.#reads.nodes(this.#selfMember);
  }

  /** Returns the addresses of the few live nodes that monitor this node's heartbeats. */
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

  /** Reports whether the records list a node as a member, even if its agent is stopped. False once it was revoked. */
  isMember(nodeId: string): boolean {
    return new Set(this.#context.requests.memberIds()).has(nodeId);
  }

  /** The read-only queries of the cluster state that are needed to record the history of incidents. */
  get reads(): Pick<Reads, "conditions" | "instances" | "presence" | "workloadIds" | "reportedWorkloads"> {
    return this.#reads;
  }

  /**
   * Returns when a workload last wrote to its mirrors while its node's agent was down, in milliseconds since
   * the Unix epoch. Undefined if no such write is known.
   */
  unattendedWriteMs(id: string): number | undefined {
    const steadyMs = this.#failover.unattended.writtenMs(id);
    return steadyMs && this.#context.clock.toWallMs(steadyMs);
  }

  /**
   * Returns the status of an unreachable node's proxy, which can outlive the agent: whether it is serving,
   * its address, and when it last responded, in milliseconds since the Unix epoch.
   */
  agentlessProxy(nodeId: string): { isUp: boolean; answeredMs?: number; address?: ProxyProbe["address"] } {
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

  /** Returns the removed replicas of an application that another node has not yet reported as gone. */
  removedReplicas(application: string): ListedInstance[] {
    return this.#reads.removedReplicas(application);
  }

  /** Finds a workload by id, name or id prefix, in this order. */
  find(idOrPrefixOrName: string): Found {
    return this.#reads.find(idOrPrefixOrName);
  }

  /** Returns the workload with this name, even if its node is unreachable. If there are several, returns the oldest. */
  named(name: string): ListedInstance | undefined {
    return this.#reads.named(name);
  }

  /**
   * Returns whether a delayed rescheduling of a workload may proceed; see {@linkcode Failover.isStillDue}.
   */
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

  /**
   * Returns whether the local instance of a workload is about to be stopped in favor of an instance on
   * another node; see {@linkcode DuplicateWatch.isReplaced}.
   */
  isReplaced(id: string): boolean {
    return this.#duplicates.isReplaced(id);
  }

  /**
   * Returns the lock managers for a key: the `count` highest-ranked live nodes by rendezvous hashing. Can
   * include this node.
   */
  lockManagers(key: string, count: number): readonly string[] {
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

  /** Returns the availability of the service to which a workload belongs. */
  availabilityOf(id: string): Availability {
    return this.#unavailability.availabilityOf(id);
  }

  /** Whether this node has joined other nodes and received the states of all live nodes. */
  get hasJoined(): boolean {
    return this.#sync.hasJoined;
  }

  /**
   * The routing data for this node's proxy: the routes, outages and services of each application or
   * standalone workload, and the published ports. The effect `routes` announces changes.
   */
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

  /**
   * Returns the name of a node, even if it is known only from stored records. Returns undefined if the node
   * is unknown.
   */
  nodeName(nodeId: string): string | undefined {
    return this.#reads.nodeName(nodeId);
  }

  /** Serializes the tombstones for storage on disk. */
  tombstones(): string {
    return this.#context.tombstones.serialise();
  }

  /**
   * Returns the ids of the nodes that count toward a majority: the local node, and all members that have not
   * left. See {@linkcode CoreContext.electorate}.
   */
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

  /**
   * Whether this node's network link passes only small packets. The node then still receives heartbeats, but
   * cannot exchange records.
   */
  get hasBadLink(): boolean {
    return this.#context.probes.failed.includes("network");
  }

  /**
   * Whether this node's link drops large packets while another live node's link is healthy. The healthy node
   * then treats this node as failed.
   */
  get hasWorseLink(): boolean {
    return this.hasBadLink &&
      this.#context.ring.others.some(({ life, hasBadLink }) => life === "live" && !hasBadLink);
  }

  /**
   * The health conditions that keep this node from admitting workloads. A bad link does not count if all
   * nodes have one, because no other node would do better.
   */
  get barringConditions(): Condition[] {
    return this.#context.probes.failed.filter((each) => each !== "network" || this.hasWorseLink);
  }

  /**
   * Ids of the members that are currently live, or presumed to be stopped. They are saved for this agent's
   * next start. Until the restarted agent sees such a member again, it presumes that the member was stopped
   * rather than that it failed.
   */
  get leftBehind(): string[] {
    return this.#context.absent.leftBehind;
  }

  /**
   * A number that grows whenever a workload's instances, tombstone or availability, the members, or a node's
   * reachability may have changed. Heartbeats leave it unchanged.
   */
  get changeCount(): number {
    return this.#changeCount;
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
      refused: this.#sync.refused + this.#upstreamStates.refused,
      watchedNodes: this.#detector.size,
      ...this.#sync.sizes,
      ...this.#stopped.sizes,
      ...this.#failover.sizes,
    };
  }

  /** Event counters for the metrics. */
  get counters() {
    return { ...this.#context.counters };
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

  /**
   * Runs at the end of each input. Re-evaluates the workloads that the input has affected, and lets each
   * state machine emit the effects that are due.
   */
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
    this.#upstreamStates.tick();
    for (const lost of this.#duplicates.due(nowMs)) {
      const generation = this.#context.own.workloads.get(lost.id)?.state.generation ?? 0n;
      this.#context.emit({ kind: "end-duplicate", generation, ...lost });
    }
    for (const lost of this.#names.due(nowMs)) this.#context.emit({ kind: "lose-name", ...lost });
    this.#context.emit(...this.#broadcaster.tick(nowMs));
    this.#heartbeats.tick();
    if (touched.size > 0) this.#checkTouched();
    for (const id of this.#unavailability.update(nowMs)) {
      this.#changeCount++;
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
      this.#changeCount++;
      this.#duplicates.check(id, nowMs);
      this.#names.check(id, nowMs);
      this.#stopped.check(id);
      this.#proxies.check(id);
      this.#failover.check(id);
      this.#unavailability.touch(id);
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
    this.#context.emit(...this.#broadcaster.changed(updates, this.#context.nowMs));
  }

  #lifeChanged(view: NodeView): void {
    this.#changeCount++;
    const fault = view.hasBadLink ? `counts as failed: ${conditionText(["network"])}` : "sends no heartbeats";
    const change = view.life === "live" ? "sends heartbeats again" : fault;
    const absence = view.life === "live" || view.hasBadLink ? undefined : "silent";
    const text = `Node "${view.member.name}" ${change}`;
    this.#context.emit({ kind: "note", nodeId: view.id, text, absence });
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
    this.#unavailability.reconsider();
    if (change === "lost") this.#failover.majorityLost(count);
    else this.#context.absent.restartTimers();
    this.#updateOwn();
  }

  #rankingChanged(): void {
    this.#context.forgetRanking();
    this.#failover.replan();
  }
}
