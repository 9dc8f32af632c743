import type { Random } from "../../../../gossip/random.ts";
import { type Timer, TimerHeap } from "../../../../gossip/timers.ts";
import type { Tombstone } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Heartbeat, StateUpdate } from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import { backoffMs } from "../../../../runtime/lib/backoff.ts";
import type { CoreContext } from "../context.ts";
import type { StateVersion } from "../contract.ts";
import {
  CONDITION_FAILURE_MS,
  CONDITION_PROBE_MS,
  FETCH_ALL_MS,
  FETCH_ALL_RETRY_MS,
  FETCH_DELAY_MS,
  FETCH_FAILURES_BEFORE_RELAY,
  FETCH_RETRY_MAX_MS,
  FETCH_RETRY_MS,
  FETCH_SPREAD_MAX_MS,
  FETCH_SPREAD_MS,
  FETCH_TIMEOUT_MS,
  MAX_DELTAS,
  MAX_FETCHES,
  SILENT_FETCH_MS,
} from "../limits.ts";
import type { Channel } from "../liveness/failure_detector.ts";
import { rankOf } from "../rank.ts";
import { isOlder, type NodeView, type Outcome, versionOf, type Via } from "../state_table.ts";
import { TAG } from "../tags.ts";

/** Minimum interval between event messages about rejected states of the same node, in milliseconds. */
const NOTE_MS = 60_000;
/**
 * Delay between discovering the first member and fetching all states, in milliseconds. In this time, more peers are discovered, so
 * that there are several to choose from.
 */
const JOIN_SETTLE_MS = 100;
/**
 * Maximum number of attempts to fetch all states at once, each from a different peer. After that, each state is fetched from its
 * owner.
 */
const JOIN_ATTEMPTS = 3;

/** Keeps the states of other nodes up to date: applies updates, and fetches missed ones. */
export class StateTracker {
  readonly #context: CoreContext;
  readonly #fetches: FetchPlan;
  readonly #onTombstones: (tombstones: readonly Tombstone[], from: string) => void;
  readonly #heard: (view: NodeView, channel: Channel) => void;
  /** Ids of nodes whose next fetch must request the complete state instead of only the changes. */
  readonly #whole = new Set<string>();
  /** Latest announced state version that this node still has to fetch, by node id. */
  readonly #missed = new Map<string, StateVersion>();
  /**
   * Deltas that arrived before an earlier delta that they depend on, by node id. Without this buffer, most
   * nodes of a large cluster would have to fetch the state after each burst of changes.
   */
  readonly #early = new Map<string, StateUpdate[]>();
  readonly #notedMs = new Map<string, number>();
  /**
   * The current or scheduled request to a single peer for the states of all nodes. It is needed when this
   * node joins the cluster, and when a node does not respond to requests for its own state.
   */
  #all: { dueMs: number; askedMs?: number; nodeId?: string; attempts: number } = {
    dueMs: Infinity,
    attempts: 0,
  };
  /**
   * Random number that selects which peer is asked first for the states of all nodes. Each retry asks the
   * next peer.
   */
  readonly #firstAsked: number;
  #hasJoined = false;
  /** Number of state updates and heartbeats from other nodes that were rejected. */
  refused = 0;

  constructor(context: CoreContext, on: {
    tombstones: (tombstones: readonly Tombstone[], from: string) => void;
    /** Called for each message that shows that a node is alive. */
    heard: (view: NodeView, channel: Channel) => void;
  }) {
    this.#context = context;
    this.#fetches = new FetchPlan(context.random);
    context.refresh = (nodeId) => {
      if (context.table.get(nodeId)?.kind === "hypercore") this.#need(nodeId, true);
    };
    this.#firstAsked = context.random.int(2 ** 31);
    this.#onTombstones = on.tombstones;
    this.#heard = on.heard;
  }

  /** Whether this node has joined other members and knows the state of every live Hypercore node. */
  get hasJoined(): boolean {
    return this.#hasJoined && this.#context.knowsLiveNodes;
  }

  /**
   * Whether this node's initial fetch of all other nodes' published states has finished, successfully or not.
   */
  get hasFetchedAll(): boolean {
    return this.#hasJoined;
  }

  get sizes(): { fetches: number; fetchesInFlight: number } {
    return { fetches: this.#fetches.size, fetchesInFlight: this.#fetches.inFlight };
  }

  /** Schedules fetching the published state of a member that has become reachable. */
  appeared(view: NodeView): void {
    const { nowMs } = this.#context;
    if (view.kind !== "hypercore") return;
    if (this.#hasJoined) return this.#need(view.id, false);
    if (this.#all.dueMs === Infinity && this.#all.askedMs === undefined) {
      this.#all.dueMs = nowMs + JOIN_SETTLE_MS;
    }
  }

  /** Stops fetching the published state of a member that has become unreachable. */
  disappeared(nodeId: string): void {
    this.#fetches.drop(nodeId);
    this.#whole.delete(nodeId);
    this.#missed.delete(nodeId);
    this.#early.delete(nodeId);
  }

  /** Removes all data about a node that was removed from the membership. */
  forgotten(nodeId: string): void {
    this.disappeared(nodeId);
    this.#notedMs.delete(nodeId);
  }

  /** Handles a state update from gossip: the changes since an earlier version, or a whole state. */
  event(update: StateUpdate): void {
    const nodeId = update.state?.node?.id ?? "";
    const waiting = [update, ...this.#early.get(nodeId) ?? []].sort((a, b) =>
      Number(a.baseVersion - b.baseVersion)
    );
    const early = waiting.filter((each) => {
      const outcome = this.#take(each, "event");
      return outcome.kind === "missing" && outcome.since !== undefined;
    });
    if (early.length > 0) this.#early.set(nodeId, early.slice(0, MAX_DELTAS));
    else this.#early.delete(nodeId);
    this.#compareRecords(nodeId, update.records);
  }

  heartbeat(beat: Heartbeat, channel: Channel): void {
    const { table, selfId } = this.#context;
    if (beat.nodeId === selfId) return;
    const view = table.get(beat.nodeId);
    if (view === undefined || view.kind !== "hypercore") return void this.refused++;
    this.#compareRecords(beat.nodeId, beat.records);
    const missing = table.compare(beat);
    if (!isOlder(beat, view.state)) {
      if (view.hasBadLink && !beat.hasBadLink) this.retryNow([view.id]);
      view.hasBadLink = beat.hasBadLink;
      if (!beat.hasBadLink) view.linkWorkedMs = undefined;
      else view.linkWorkedMs ??= this.#context.nowMs - CONDITION_FAILURE_MS - CONDITION_PROBE_MS;
      this.#heard(view, channel);
      view.isCurrent = missing === undefined;
      if (view.isCurrent) view.formerHash = undefined;
    }
    this.versionExists(beat);
  }

  /**
   * Schedules a fetch of a node's state if the local copy is older than a version that any node has
   * announced.
   */
  versionExists(beat: Heartbeat): void {
    const missing = this.#context.table.compare(beat);
    if (missing === undefined) return;
    if (missing.since === undefined) this.#whole.add(beat.nodeId);
    this.#miss(beat.nodeId, beat);
    this.#need(beat.nodeId, false);
  }

  /** Handles the result of fetching a node's state from that node. `answer` is the state, or the error if the fetch has failed. */
  fetched(nodeId: string, answer: StateUpdate | Error): void {
    const { nowMs } = this.#context;
    this.#early.delete(nodeId);
    const isAnswer = !(answer instanceof Error) && answer.state?.node?.id === nodeId;
    const outcome = isAnswer ? this.#take(answer, "owner") : undefined;
    const ok = outcome !== undefined && outcome.kind !== "refused";
    if (ok && outcome.kind !== "missing") this.#whole.delete(nodeId);
    if (outcome?.kind === "missing") this.#whole.add(nodeId);
    this.#fetches.done(nodeId, { ok: ok && outcome.kind !== "missing", nowMs });
    if (!ok && this.#fetches.failures(nodeId) === FETCH_FAILURES_BEFORE_RELAY) this.#askAnother();
  }

  /** Handles a node's published state that was not received directly, but relayed by the peer `from`. */
  learned(update: StateUpdate, from: string): void {
    const outcome = this.#take(update, "relay");
    this.#compareRecords(update.state?.node?.id ?? "", update.records);
    // Apply the tombstones of stopped workloads that the peer has attached to the relayed state. It attaches
    // only its newest tombstones. The others arrive later with the peer's own state.
    if (outcome.kind !== "refused") this.#onTombstones(update.knownTombstones, from);
  }

  /**
   * Handles the result of fetching all states from a single peer. After a failure, schedules a retry with another peer, until
   * {@linkcode JOIN_ATTEMPTS} is reached.
   */
  learnedAll(nodeId: string, error: Error | undefined): void {
    const { nowMs, table } = this.#context;
    if (this.#all.nodeId !== nodeId) return;
    const attempts = this.#all.attempts;
    this.#all = { dueMs: Infinity, attempts };
    const isOver = error === undefined || attempts >= JOIN_ATTEMPTS;
    if (!isOver) this.#all.dueMs = nowMs + FETCH_ALL_RETRY_MS;
    if (!isOver || this.#hasJoined) return;
    this.#hasJoined = true;
    for (const view of table.nodes.values()) {
      if (view.kind === "hypercore" && view.life === "live" && view.state === undefined) {
        this.#need(view.id, false);
      }
    }
  }

  /**
   * Retries failed fetches from these nodes immediately, skipping the backoff. Called when a bad link has
   * recovered.
   */
  retryNow(nodeIds: Iterable<string>): void {
    for (const nodeId of nodeIds) {
      if (this.#fetches.failures(nodeId) === 0) continue;
      this.#fetches.drop(nodeId);
      this.#need(nodeId, true);
    }
  }

  /**
   * Starts a fetch of a node's state unless one is already pending or running. Returns whether a fetch from
   * the node has failed or is overdue.
   */
  isUnresponsive(nodeId: string): boolean {
    if (!this.#fetches.has(nodeId)) this.#need(nodeId, true);
    return this.#fetches.failures(nodeId) > 0 ||
      this.#fetches.waitedMs(nodeId, this.#context.nowMs) >= SILENT_FETCH_MS;
  }

  /** Starts the fetches of other nodes' states that are due. */
  tick(): void {
    const { nowMs, table } = this.#context;
    this.#fetchAll();
    for (const nodeId of this.#fetches.due(nowMs)) {
      const state = this.#whole.has(nodeId) ? undefined : table.get(nodeId)?.state;
      this.#context.emit({ kind: "fetch", nodeId, since: state && versionOf(state) });
    }
  }

  nextMs(): number {
    const { askedMs, dueMs } = this.#all;
    const allMs = askedMs === undefined ? dueMs : askedMs + FETCH_TIMEOUT_MS;
    return Math.min(allMs, this.#fetches.nextMs());
  }

  #compareRecords(nodeId: string, digest: bigint): void {
    const { table, selfId } = this.#context;
    if (digest === 0n || nodeId === selfId || table.get(nodeId)?.kind !== "hypercore") return;
    this.#context.emit({ kind: "compare-records", nodeId, digest });
  }

  #miss(nodeId: string, version: StateVersion): void {
    const known = this.#missed.get(nodeId);
    if (known === undefined || isOlder(known, version)) this.#missed.set(nodeId, versionOf(version));
    const before = known ?? this.#context.table.get(nodeId)?.state;
    if (before && version.incarnation > before.incarnation && this.#fetches.failures(nodeId) > 0) {
      // The node's agent has restarted, so reset the backoff for fetching its state. Otherwise, the new agent
      // might exit again before the next fetch, and its restart would go unnoticed.
      this.#fetches.satisfied(nodeId);
      this.#need(nodeId, false);
    }
  }

  #need(nodeId: string, soon: boolean): void {
    const { nowMs, size } = this.#context;
    this.#fetches.need(nodeId, { nowMs, nodes: size, soon });
  }

  #take(update: StateUpdate, via: Via): Outcome {
    const { table, selfId, own, wallMs } = this.#context;
    const nodeId = update.state?.node?.id ?? "";
    if (nodeId === selfId) {
      // Another node has sent this node's own state. Check whether it is newer than the current one, as it
      // can be if an earlier run of the agent had a clock that was ahead. Other nodes would then reject the
      // current state as outdated.
      const { incarnation, version } = update.state!;
      const isAhead = incarnation > own.at.incarnation ||
        (incarnation === own.at.incarnation && version > own.at.version);
      // Another node has a state of this node that seems newer than the current one. Raise this node's
      // incarnation number to supersede it, but only if its signature is valid, so that a forged state cannot
      // force that.
      if (isAhead && table.isAuthentic(update)) own.outbid(incarnation, wallMs);
      return { kind: "old" };
    }
    const view = table.get(nodeId);
    const before = view?.state;
    const outcome = table.apply(update, via);
    switch (outcome.kind) {
      case "applied":
        this.#context.copied(view!, outcome.ids, before === undefined);
        if (before !== undefined && rankOf(before.header) !== rankOf(view!.state!.header)) {
          this.#context.touch(view!);
        }
        if (
          before === undefined ||
          before.header.tags[TAG.featureLevel] !== view!.state!.header.tags[TAG.featureLevel]
        ) {
          this.#context.emit({ kind: "feature-level" });
        }
        if (before !== undefined && before.header.cordoned !== view!.state!.header.cordoned) {
          this.#context.note(nodeId, cordonNote(view!.member.name, !before.header.cordoned));
        }
        // Cancel the pending fetch of the node's state only if the node has not announced a later version
        // than the one just applied. That can happen because gossip events can arrive out of order.
        if (!isOlder(view!.state!, this.#missed.get(nodeId))) {
          this.#missed.delete(nodeId);
          this.#fetches.satisfied(nodeId);
          if (via !== "relay") view!.isCurrent = true;
        }
        this.#whole.delete(nodeId);
        this.#onTombstones(outcome.tombstones, nodeId);
        if (via !== "relay") this.#heard(view!, via === "owner" ? "call" : "gossip");
        break;
      case "old":
        if (via === "owner" && view) {
          this.#heard(view, "call");
          view.isCurrent = true;
        }
        break;
      case "missing":
        if (view && via === "event") this.#heard(view, "gossip");
        if (view) view.isCurrent = false;
        if (outcome.since === undefined) this.#whole.add(nodeId);
        this.#miss(nodeId, update.state!);
        if (via !== "relay") this.#need(nodeId, false);
        break;
      case "refused":
        this.#refuse(nodeId, { reason: outcome.reason, via });
    }
    return outcome;
  }

  #refuse(nodeId: string, { reason, via }: { reason: string; via: Via }): void {
    this.refused++;
    this.#context.emit({ kind: "refused", nodeId, via });
    const { nowMs, table } = this.#context;
    if (table.get(nodeId) === undefined) return;
    if (nowMs - (this.#notedMs.get(nodeId) ?? -Infinity) < NOTE_MS) return;
    this.#notedMs.set(nodeId, nowMs);
    this.#context.note(nodeId, "Cannot accept the node's state", reason);
  }

  #askAnother(): void {
    if (this.#all.askedMs === undefined && this.#all.dueMs === Infinity) {
      this.#all.dueMs = this.#context.nowMs + FETCH_ALL_MS * this.#context.random.float();
    }
  }

  #fetchAll(): void {
    const { nowMs, selfId } = this.#context;
    const all = this.#all;
    if (all.askedMs !== undefined && nowMs - all.askedMs >= FETCH_TIMEOUT_MS) {
      this.learnedAll(all.nodeId!, new Error("it did not respond"));
    }
    if (this.#all.askedMs !== undefined || this.#all.dueMs > nowMs) return;
    const others = this.#context.liveNodes().filter((id) => id !== selfId);
    if (others.length === 0) {
      this.#all.dueMs = Infinity;
      return;
    }
    // Ask a different node for all states on each retry.
    const nodeId = others[(this.#firstAsked + all.attempts) % others.length];
    this.#all = { dueMs: Infinity, askedMs: nowMs, nodeId, attempts: this.#all.attempts + 1 };
    this.#context.emit({ kind: "fetch-all", nodeId });
  }
}

/** Returns the event message for a cordoned or uncordoned node. */
export function cordonNote(node: string, cordoned: boolean): string {
  return `Node "${node}" ${cordoned ? "takes no new workloads" : "takes new workloads again"}`;
}

interface Need {
  dueMs: number;
  /** Timer that fires when it is time to fetch the node's state. */
  timer?: Timer;
  failures: number;
  /**
   * Time at which the fetch of the node's state started, in milliseconds; undefined if it has not started
   * yet.
   */
  sinceMs?: number;
  /** Whether another fetch of the node's state was requested while this fetch was running. */
  again: boolean;
}

/**
 * Schedules fetches of other nodes' states: one at a time per node, with limited concurrency and exponential backoff after
 * failures.
 */
export class FetchPlan {
  readonly #random: Random;
  /** Pending fetches by node id, including those that are not due yet. */
  readonly #waiting = new Map<string, Need>();
  /**
   * Timers for the due times of pending fetches. A heap is used because after a partition hundreds of fetches are pending, but few
   * are due.
   */
  readonly #times = new TimerHeap();
  /** Ids of the nodes whose state is due to be fetched, in the order in which the fetches start. */
  readonly #ready = new Set<string>();
  /**
   * The fetches of other nodes' states that are in progress, by node id, in order of their start. The first
   * one is the next to time out.
   */
  readonly #underWay = new Map<string, Need>();

  constructor(random: Random) {
    this.#random = random;
  }

  /** Number of nodes whose state is being fetched or is waiting to be fetched. */
  get size(): number {
    return this.#waiting.size + this.#underWay.size;
  }

  get inFlight(): number {
    return this.#underWay.size;
  }

  /** Returns how many times in a row fetching a node's state has failed. */
  failures(nodeId: string): number {
    return this.#need(nodeId)?.failures ?? 0;
  }

  /** Returns how long a fetch from a node has been in flight, in milliseconds; 0 if there is none. */
  waitedMs(nodeId: string, nowMs: number): number {
    return nowMs - (this.#underWay.get(nodeId)?.sinceMs ?? nowMs);
  }

  has(nodeId: string): boolean {
    return this.#need(nodeId) !== undefined;
  }

  /**
   * Schedules a fetch of a node's state, with jitter. The jitter grows with the number of nodes in the cluster (`nodes`), because
   * all of them may fetch the same state at once.
   *
   * Unless `soon` is set, the fetch is delayed by another {@linkcode FETCH_DELAY_MS}, because the state may still arrive by gossip.
   */
  need(nodeId: string, options: { nowMs: number; nodes: number; soon?: boolean }): void {
    const { nowMs, nodes } = options;
    const underWay = this.#underWay.get(nodeId);
    if (underWay !== undefined) underWay.again = true;
    if (this.has(nodeId)) return;
    const spreadMs = Math.min(FETCH_SPREAD_MS * nodes, FETCH_SPREAD_MAX_MS);
    const dueMs = nowMs + (options.soon ? 0 : FETCH_DELAY_MS) + this.#random.float() * spreadMs;
    this.#wait(nodeId, { dueMs, failures: 0, again: false });
  }

  /**
   * Cancels a pending or running fetch of a node's state, because the state has arrived or the node is gone.
   */
  drop(nodeId: string): void {
    if (!this.#underWay.delete(nodeId)) this.satisfied(nodeId);
  }

  /**
   * Cancels a scheduled fetch of a node's state, because that state has arrived by gossip or from another
   * node. A fetch that is already running continues.
   */
  satisfied(nodeId: string): void {
    const need = this.#waiting.get(nodeId);
    if (need === undefined) return;
    need.timer?.cancel();
    this.#waiting.delete(nodeId);
    this.#ready.delete(nodeId);
  }

  /** Handles the end of a fetch of a node's state. A failed fetch is retried with exponential backoff. */
  done(nodeId: string, options: { ok: boolean; nowMs: number }): void {
    const need = this.#need(nodeId);
    if (need === undefined) return;
    const { nowMs } = options;
    const { again, failures } = need;
    this.drop(nodeId);
    if (!options.ok) {
      const pauseMs = backoffMs(failures, { firstMs: FETCH_RETRY_MS, maxMs: FETCH_RETRY_MAX_MS });
      const dueMs = nowMs + pauseMs * (0.5 + this.#random.float());
      this.#wait(nodeId, { dueMs, failures: failures + 1, again: false });
    } else if (again) this.#wait(nodeId, { dueMs: nowMs + FETCH_DELAY_MS, failures: 0, again: false });
  }

  /**
   * Returns the ids of the nodes from which this node must now fetch their published state, and marks these
   * fetches as running.
   */
  due(nowMs: number): string[] {
    const due: string[] = [];
    if (nowMs < this.nextMs()) return due;
    for (const [nodeId, need] of this.#underWay) {
      if (timeoutMs(need) > nowMs) break;
      this.done(nodeId, { ok: false, nowMs });
    }
    this.#times.run(nowMs);
    for (const nodeId of this.#ready) {
      if (this.#isFull) break;
      const need = this.#waiting.get(nodeId)!;
      need.sinceMs = nowMs;
      this.#ready.delete(nodeId);
      this.#waiting.delete(nodeId);
      this.#underWay.set(nodeId, need);
      due.push(nodeId);
    }
    return due;
  }

  /**
   * Returns the next time at which a fetch of a node's state is due or times out. {@linkcode due} must be
   * called then.
   */
  nextMs(): number {
    let next = Infinity;
    for (const need of this.#underWay.values()) {
      next = timeoutMs(need);
      break;
    }
    if (this.#isFull) return next;
    for (const nodeId of this.#ready) return Math.min(next, this.#waiting.get(nodeId)!.dueMs);
    return Math.min(next, this.#times.nextMs ?? Infinity);
  }

  get #isFull(): boolean {
    return this.#underWay.size >= MAX_FETCHES;
  }

  #need(nodeId: string): Need | undefined {
    return this.#underWay.get(nodeId) ?? this.#waiting.get(nodeId);
  }

  #wait(nodeId: string, need: Need): void {
    this.#waiting.set(nodeId, need);
    need.timer = this.#times.set(need.dueMs, () => this.#ready.add(nodeId));
  }
}

/** Returns the time at which the running fetch of a node's state times out. */
function timeoutMs({ sinceMs = 0 }: Need): number {
  return sinceMs + FETCH_TIMEOUT_MS;
}
