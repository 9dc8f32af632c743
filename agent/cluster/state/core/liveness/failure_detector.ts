import type { CoreContext } from "../context.ts";
import type { MachineProbe } from "../contract.ts";
import {
  BROKEN_LINK_MS,
  DOUBT_AFTER_MS,
  FETCH_TIMEOUT_MS,
  HEARTBEAT_LATE_MS,
  HEARTBEAT_MS,
  MACHINE_PROBE_MS,
  MAX_DOUBTS,
  MAX_MACHINE_PROBES,
  MAX_WATCHED,
  MISSED_HEARTBEATS,
  STALE_AGENT_MS,
  WATCHERS,
} from "../limits.ts";
import type { NodeView } from "../state_table.ts";
import { isRefused } from "../tags.ts";

/** Time by which a heartbeat may be late before its sender is asked for another one, milliseconds. */
const ASK_LATE_MS = 100;
/** Interval at which the fetch from a silent node is looked at, milliseconds. */
const LOOK_MS = 1_000;
/** Silence of an agent after which its watchers gossip a doubt even if its machine answers, milliseconds. */
const DOUBT_AGENT_MS = (MISSED_HEARTBEATS - 1) * HEARTBEAT_MS;

/**
 * After so many machines have fallen silent within {@linkcode AFTERMATH_MS}, all agents are busy, and a silent one on a machine that answers
 * gets that much time from the last of these deaths, in milliseconds. Giving it up would add to the work.
 */
export const MANY_DEATHS = 3, AFTERMATH_MS = 45_000;

/** The way by which a node has shown that it is alive. */
export type Channel = "direct" | "gossip" | "call";

export interface FailureDetectorOptions {
  /** Asks nodes for a heartbeat. */
  ask(nodeIds: readonly string[]): void;
  /** Fetches a node's state, and reports whether that has failed. */
  isUnresponsive(nodeId: string): boolean;
  gossipDoubt(nodeId: string, silentMs: number): void;
  /** Called when a node becomes stale or sends heartbeats again. `isSilent` says that its machine does not answer either. */
  lifeChanged(view: NodeView, machine?: { isSilent: boolean }): void;
}

/** A live node from which this one expects to hear. Times are monotonic milliseconds. */
interface Watch {
  view: NodeView;
  /** `watcher`: this node tells all others of its doubts. `once`: the watch ends when the node is heard. */
  role: "watcher" | "once";
  /** Start of the node's silence. */
  sinceMs: number;
  /** What happens next if the node stays silent, and when. */
  step: "ask" | "probe" | "confirm";
  stepMs: number;
  /** Next look at the agent, which may be silent on a machine that answers. */
  lookMs: number;
  /** The latest probe of its machine. */
  probe?: MachineProbe;
  /** Whether this node or another one has doubted it during this silence. */
  isDoubted: boolean;
  /** Number of doubts that this node has gossiped since the node's last direct message. */
  doubts: number;
}

/**
 * Detects stale nodes. A node watches only its predecessors on the ring. If one is silent, it gossips a doubt, and then every node
 * watches that one. So no node becomes stale on another node's word. See docs/explanations/failover.md.
 */
export class FailureDetector {
  readonly #context: CoreContext;
  readonly #options: FailureDetectorOptions;
  readonly #watches = new Map<string, Watch>();
  /** Stale nodes, with the earliest time at which this node gossips another doubt about each. */
  readonly #stale = new Map<NodeView, number>();
  /** Ends of the recent probes of machines. */
  #probeEnds: number[] = [];
  /** When the last {@linkcode MANY_DEATHS} machines were found silent. */
  #deathsMs: number[] = [];
  #doubtsLeft = MAX_DOUBTS;
  #mustChoose = false;
  #nextMs = Infinity;

  constructor(context: CoreContext, options: FailureDetectorOptions) {
    this.#context = context;
    this.#options = options;
  }

  /** Number of watched nodes. */
  get size(): number {
    return this.#watches.size;
  }

  /** Returns the nodes that membership considers alive, but that this node does not hear. */
  stale(): NodeView[] {
    return [...this.#stale.keys()];
  }

  membersChanged(): void {
    const { table } = this.#context;
    for (const view of this.#stale.keys()) {
      if (view.life !== "stale" || table.get(view.id) !== view) this.#stale.delete(view);
    }
    for (const [id, { view }] of this.#watches) {
      if (!isWatchable(view) || table.get(id) !== view) {
        this.#watches.delete(id);
      }
    }
    this.#mustChoose = true;
  }

  /** Handles a message that shows that a node is alive. */
  heard(view: NodeView, channel: Channel): void {
    const { nowMs, table } = this.#context;
    view.heardMs = nowMs;
    if (channel === "gossip") view.gossipedMs = nowMs;
    if (channel === "direct") this.#doubtsLeft = Math.min(MAX_DOUBTS, this.#doubtsLeft + 1);
    // Calls to such a node hang, so it is as good as unreachable, unless this node has the same trouble.
    const isUseless = view.hasBadLink && !this.#context.probes.failed.includes("network");
    if (isUseless && view.life === "stale") return;
    if (isUseless && isWatchable(view) && !this.#context.probes.inDoubt.includes("network")) {
      return this.#markStale(view, nowMs);
    }
    if (view.life === "stale" && view.member.status === "alive" && table.setLife(view, "live", nowMs)) {
      this.#stale.delete(view);
      this.#mustChoose = true;
      this.#options.lifeChanged(view);
    }
    const watch = this.#watches.get(view.id);
    if (watch === undefined) return;
    if (watch.isDoubted) this.#mustChoose = true;
    if (channel === "direct") watch.doubts = 0;
    // Otherwise, one broken link would make the whole cluster probe the node every few seconds.
    const isLinkBroken = channel === "gossip" && watch.doubts > 1;
    if (watch.role === "once") this.#watches.delete(view.id);
    else this.#expect(watch, isLinkBroken ? nowMs + BROKEN_LINK_MS : nowMs);
  }

  /** Handles a watcher's doubt, including this node's own. */
  doubted({ nodeId, silentMs }: { nodeId: string; silentMs: number }): void {
    const { nowMs, table } = this.#context;
    const view = table.get(nodeId);
    const sinceMs = nowMs - Math.min(silentMs, DOUBT_AGENT_MS);
    if (view === undefined || !isWatchable(view)) return;
    // The refutation can overtake the doubt.
    if ((view.gossipedMs ?? -Infinity) > nowMs - MACHINE_PROBE_MS) return;
    // A doubt without a silence only asks for a refutation.
    if (silentMs > 0) view.reportedMs = Math.max(view.reportedMs ?? -Infinity, nowMs - silentMs);
    const watch = this.#watches.get(nodeId) ?? this.#add(view, "once");
    if (watch.isDoubted) return;
    // Gossip misses a few nodes at first, so each watcher that misses the heartbeat says so.
    if (watch.probe !== undefined) this.#report(watch);
    watch.sinceMs = Math.min(watch.sinceMs, Math.max(sinceMs, view.heardMs));
    watch.lookMs = Math.min(watch.lookMs, watch.sinceMs + DOUBT_AGENT_MS);
    this.#options.ask([nodeId]);
    this.#confirm(watch);
  }

  /** Watches a live node until it is heard from, because something suggests that it has failed. */
  check(view: NodeView): void {
    if (isWatchable(view) && !this.#watches.has(view.id)) {
      this.#add(view, "once");
    }
  }

  /** Handles the report of another node that it reaches a node that this one does not. */
  reachedByOthers(view: NodeView): void {
    const { nowMs } = this.#context;
    if (nowMs < (this.#stale.get(view) ?? Infinity)) return;
    // The link between the two may be broken. The refutation then arrives through other nodes.
    this.#stale.set(view, nowMs + MISSED_HEARTBEATS * HEARTBEAT_MS);
    this.#gossipDoubt(view.id, 0);
  }

  /** Handles a probe that a node's machine has not answered. Ignores it if the node was heard from meanwhile. */
  machineIsSilent({ nodeId, withinMs, endMs }: MachineProbe): void {
    const watch = this.#watches.get(nodeId);
    if (watch?.probe?.endMs !== endMs || watch.probe.withinMs !== withinMs) return;
    if (withinMs !== DOUBT_AFTER_MS) {
      this.#deathsMs = [...this.#deathsMs, this.#context.nowMs].slice(-MANY_DEATHS);
      return this.#markStale(watch.view, this.#context.nowMs, { isSilent: true });
    }
    this.#report(watch);
    this.#confirm(watch);
  }

  tick(): void {
    const { nowMs } = this.#context;
    if (nowMs >= this.#nextMs) {
      this.#probeEnds = this.#probeEnds.filter((endMs) => endMs > nowMs);
      const asked: string[] = [];
      for (const watch of this.#watches.values()) {
        if (nowMs >= watch.stepMs) this.#step(watch, asked);
        if (nowMs >= watch.lookMs) this.#look(watch);
      }
      this.#options.ask(asked);
      this.#plan();
    }
    if (this.#mustChoose) this.#choose();
  }

  nextMs(): number {
    return this.#nextMs;
  }

  /** Chooses the nodes to watch. Doubted nodes do not count, so that the nodes that they have watched are not left without watchers. */
  #choose(): void {
    const { ring } = this.#context;
    this.#mustChoose = false;
    const watched = new Set<NodeView>();
    let [silent, trusted] = [0, 0];
    for (const view of ring.predecessors()) {
      if (trusted >= (silent < WATCHERS ? WATCHERS : MAX_WATCHED)) break;
      if (isRefused(view.member)) continue;
      if (view.life === "live") watched.add(view);
      if (view.life === "live" && !this.#watches.get(view.id)?.isDoubted) trusted++;
      else if (trusted === 0) silent++;
    }
    for (const view of watched) (this.#watches.get(view.id) ?? this.#add(view, "watcher")).role = "watcher";
    for (const [id, watch] of this.#watches) {
      if (watched.has(watch.view) || watch.role === "once") continue;
      if (watch.isDoubted) watch.role = "once";
      else this.#watches.delete(id);
    }
    this.#plan();
  }

  /** Begins to watch a node. It may have failed a while ago, so it is asked at once unless it was heard from recently. */
  #add(view: NodeView, role: Watch["role"]): Watch {
    const { nowMs } = this.#context;
    const watch: Watch = {
      view,
      role,
      sinceMs: 0,
      step: "ask",
      stepMs: 0,
      lookMs: 0,
      isDoubted: false,
      doubts: 0,
    };
    this.#expect(watch, nowMs);
    watch.stepMs = role === "once" ? nowMs : Math.max(nowMs, watch.stepMs - (nowMs - view.heardMs));
    this.#watches.set(view.id, watch);
    this.#nextMs = Math.min(this.#nextMs, watch.stepMs);
    return watch;
  }

  /** Expects the next heartbeat within one interval after `sinceMs`. */
  #expect(watch: Watch, sinceMs: number): void {
    const wasNext = watch.stepMs <= this.#nextMs;
    watch.sinceMs = sinceMs;
    watch.step = "ask";
    watch.stepMs = sinceMs + HEARTBEAT_MS + ASK_LATE_MS;
    watch.lookMs = sinceMs + DOUBT_AGENT_MS;
    watch.probe = undefined;
    watch.isDoubted = false;
    // Saves a wake-up for each heartbeat that is on time.
    if (wasNext && this.#watches.size <= MAX_WATCHED) this.#plan();
    else this.#nextMs = Math.min(this.#nextMs, watch.stepMs);
  }

  #plan(): void {
    this.#nextMs = Infinity;
    for (const { stepMs, lookMs } of this.#watches.values()) {
      this.#nextMs = Math.min(this.#nextMs, stepMs, lookMs);
    }
  }

  /** Asks a silent node for a heartbeat, or probes its machine. Adds the ids of the nodes to ask to `asked`. */
  #step(watch: Watch, asked: string[]): void {
    const { nowMs } = this.#context;
    const { id } = watch.view;
    if (watch.step === "ask") {
      // While this node was stalled, it could not have heard the other one.
      watch.lookMs += nowMs - watch.stepMs;
      watch.sinceMs += nowMs - watch.stepMs;
      asked.push(id);
      watch.step = "probe";
      watch.stepMs = nowMs + HEARTBEAT_LATE_MS - ASK_LATE_MS;
      return;
    }
    if (this.#probeEnds.length >= MAX_MACHINE_PROBES) {
      return void (watch.stepMs = Math.min(...this.#probeEnds));
    }
    const withinMs = watch.step === "probe" ? DOUBT_AFTER_MS : MACHINE_PROBE_MS - DOUBT_AFTER_MS;
    watch.step = "ask";
    watch.stepMs = nowMs + HEARTBEAT_MS + ASK_LATE_MS;
    watch.probe = { nodeId: id, withinMs, endMs: nowMs + withinMs };
    this.#probeEnds.push(watch.probe.endMs);
    this.#context.emit({ kind: "probe-machine", ...watch.probe });
  }

  /** Fetches the state of a node with missing heartbeats. It becomes stale if it does not respond to that either. */
  #look(watch: Watch): void {
    const { nowMs } = this.#context;
    this.#report(watch);
    const staleMs = Math.max(watch.sinceMs + MISSED_HEARTBEATS * HEARTBEAT_MS, this.#aftermathEndMs());
    const hasFailed = this.#options.isUnresponsive(watch.view.id) || nowMs > staleMs + FETCH_TIMEOUT_MS;
    watch.lookMs = Math.max(nowMs + LOOK_MS, staleMs);
    if (hasFailed && nowMs >= staleMs) this.#markStale(watch.view, nowMs + STALE_AGENT_MS);
  }

  #aftermathEndMs(): number {
    const [firstMs] = this.#deathsMs;
    const lastMs = this.#deathsMs.at(MANY_DEATHS - 1) ?? Infinity;
    return lastMs - firstMs <= AFTERMATH_MS ? lastMs + AFTERMATH_MS : -Infinity;
  }

  /** Gossips a doubt, if this node is a watcher and nobody has done so during this silence. */
  #report(watch: Watch): void {
    if (watch.role !== "watcher" || watch.isDoubted) return;
    watch.isDoubted = this.#mustChoose = true;
    watch.doubts++;
    this.#gossipDoubt(watch.view.id, this.#context.nowMs - watch.sinceMs);
  }

  #gossipDoubt(nodeId: string, silentMs: number): void {
    if (this.#doubtsLeft === 0) return;
    this.#doubtsLeft--;
    this.#options.gossipDoubt(nodeId, Math.round(silentMs));
  }

  /** Schedules the probe after which a doubted node is stale. */
  #confirm(watch: Watch): void {
    watch.isDoubted = this.#mustChoose = true;
    watch.probe = undefined;
    watch.step = "confirm";
    watch.stepMs = this.#nextMs = this.#context.nowMs;
  }

  /** `deadMs` is the time from which the node counts as failed. */
  #markStale(view: NodeView, deadMs: number, machine?: { isSilent: boolean }): void {
    const { nowMs, table } = this.#context;
    this.#watches.delete(view.id);
    this.#stale.set(view, nowMs + DOUBT_AGENT_MS);
    this.#mustChoose = true;
    table.setLife(view, "stale", deadMs);
    this.#options.lifeChanged(view, machine);
  }
}

/** The silence of a refused member says nothing about its workloads, so it is live for as long as it takes part in gossip. */
function isWatchable({ kind, life, member }: NodeView): boolean {
  return kind === "hypercore" && life === "live" && !isRefused(member);
}
