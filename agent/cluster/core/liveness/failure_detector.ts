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

/** How late a heartbeat may be before its sender is asked for another one, in milliseconds. */
const ASK_LATE_MS = 100;
/** How often to check whether the state request to an unresponsive node has failed, in milliseconds. */
const POLL_MS = 1_000;
/**
 * How long an agent may be silent although its machine responds, before the nodes that monitor its heartbeats
 * report that to all nodes by gossip, in milliseconds.
 */
const DOUBT_AGENT_MS = (MISSED_HEARTBEATS - 1) * HEARTBEAT_MS;

/**
 * Grace period after a mass failure. If `MANY_DEATHS` machines go silent within `AFTERMATH_MS` milliseconds,
 * all agents are busy with failovers, and may be late with their heartbeats.
 *
 * A silent agent whose machine still responds is then not marked as stale until `AFTERMATH_MS` after the last
 * of those failures, because failing its workloads over would add to the load.
 */
export const MANY_DEATHS = 3, AFTERMATH_MS = 45_000;

/** The kind of message through which a node has shown that it is alive. */
export type Channel = "direct" | "gossip" | "call";

export interface FailureDetectorOptions {
  /** Asks nodes for a heartbeat. */
  ask(nodeIds: readonly string[]): void;
  /** Starts a fetch of a node's state if needed, and returns whether the fetch has failed. */
  isUnresponsive(nodeId: string): boolean;
  gossipDoubt(nodeId: string, silentMs: number): void;
  /**
   * Called when a node becomes stale or sends heartbeats again. `isSilent` means that the node's machine does
   * not respond either.
   */
  lifeChanged(view: NodeView, machine?: { isSilent: boolean }): void;
}

/**
 * Monitoring state for a live node from which the local node expects heartbeats. Times are monotonic, in
 * milliseconds.
 */
interface Watch {
  view: NodeView;
  /**
   * Why this node monitors the other node. `watcher`: this node is one of its few regular monitors, and tells
   * all nodes by gossip if heartbeats are missing. `once`: the other node is suspected of having failed, and
   * is monitored only until it is heard from.
   */
  role: "watcher" | "once";
  /** Since when the monitored node has been silent, in monotonic milliseconds. */
  sinceMs: number;
  /** What to do next if the monitored node stays silent. `stepMs` is the time at which that is due. */
  step: "ask" | "probe" | "confirm";
  stepMs: number;
  /**
   * When to next check on the monitored node's agent, which may be silent even though its machine responds.
   */
  lookMs: number;
  /** The latest probe of the monitored node's machine. */
  probe?: MachineProbe;
  /** Whether any node has reported the monitored node's missing heartbeats during the current silence. */
  isDoubted: boolean;
  /**
   * Number of times that the local node has reported the monitored node's missing heartbeats by gossip, since
   * that node's last direct message.
   */
  doubts: number;
}

/**
 * Detects stale nodes, which are members that have stopped sending heartbeats. The nodes form a ring, in
 * which each one monitors only the few before it.
 *
 * If one of those goes silent, its watcher gossips a report (a doubt), and then every node checks the silent
 * node itself. A node is therefore never marked as stale on another node's word alone. See
 * docs/explanations/failover.md.
 */
export class FailureDetector {
  readonly #context: CoreContext;
  readonly #options: FailureDetectorOptions;
  readonly #watches = new Map<string, Watch>();
  /**
   * The nodes whose heartbeats have stopped, each with the earliest time at which the local node may report
   * that by gossip again.
   */
  readonly #stale = new Map<NodeView, number>();
  /**
   * End times of this node's recent probes of whether other nodes' machines respond. Used to limit how many
   * probes run concurrently.
   */
  #probeEnds: number[] = [];
  /**
   * The times of the last {@linkcode MANY_DEATHS} occasions on which another node's machine was found
   * unresponsive, in milliseconds.
   */
  #deathsMs: number[] = [];
  #doubtsLeft = MAX_DOUBTS;
  #mustChoose = false;
  #nextMs = Infinity;

  constructor(context: CoreContext, options: FailureDetectorOptions) {
    this.#context = context;
    this.#options = options;
  }

  /** Number of nodes whose heartbeats this node monitors. */
  get size(): number {
    return this.#watches.size;
  }

  /**
   * Returns the nodes that gossip membership considers alive, but whose heartbeats the local node does not
   * receive.
   */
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
    // Treat a node whose link drops large packets as unreachable, because calls to it hang. Do not do so if
    // the local node's link has the same fault.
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
    // Detect a broken direct link to the node. If its heartbeats have been reported missing repeatedly, and
    // it has answered each time through gossip, then the node is alive. Without this check, one broken link
    // would make the whole cluster probe the node every few seconds.
    const isLinkBroken = channel === "gossip" && watch.doubts > 1;
    if (watch.role === "once") this.#watches.delete(view.id);
    else this.#expect(watch, isLinkBroken ? nowMs + BROKEN_LINK_MS : nowMs);
  }

  /**
   * Handles a doubt: a watcher's report that a node's heartbeats are missing. Also called for the local
   * node's own doubts.
   */
  doubted({ nodeId, silentMs }: { nodeId: string; silentMs: number }): void {
    const { nowMs, table } = this.#context;
    const view = table.get(nodeId);
    const sinceMs = nowMs - Math.min(silentMs, DOUBT_AGENT_MS);
    if (view === undefined || !isWatchable(view)) return;
    // Ignore a report that a node's heartbeats are missing if that node has gossiped recently. Its gossip may
    // be the answer to this report, because the answer can arrive before the report.
    if ((view.gossipedMs ?? -Infinity) > nowMs - MACHINE_PROBE_MS) return;
    // Record since when the node's heartbeats are reported missing. Skip a report with a `silentMs` of 0,
    // which reports no missing heartbeats, and only asks the node to prove through gossip that it is alive.
    if (silentMs > 0) view.reportedMs = Math.max(view.reportedMs ?? -Infinity, nowMs - silentMs);
    const watch = this.#watches.get(nodeId) ?? this.#add(view, "once");
    if (watch.isDoubted) return;
    // Another node has reported missing heartbeats. If this node has missed them too, gossip a second report,
    // because a single gossip message may not reach all nodes right away.
    if (watch.probe !== undefined) this.#report(watch);
    watch.sinceMs = Math.min(watch.sinceMs, Math.max(sinceMs, view.heardMs));
    watch.lookMs = Math.min(watch.lookMs, watch.sinceMs + DOUBT_AGENT_MS);
    this.#options.ask([nodeId]);
    this.#confirm(watch);
  }

  /**
   * Starts to monitor a node that counts as live but may have failed. The monitoring ends at the node's next
   * sign of life.
   */
  check(view: NodeView): void {
    if (isWatchable(view) && !this.#watches.has(view.id)) {
      this.#add(view, "once");
    }
  }

  /** Handles a report that another node can reach the node `view`, which the local node cannot reach. */
  reachedByOthers(view: NodeView): void {
    const { nowMs } = this.#context;
    if (nowMs < (this.#stale.get(view) ?? Infinity)) return;
    // Other nodes can reach this seemingly silent node, so only the direct link to it may be broken. Report
    // its missing heartbeats by gossip. The node then answers by gossip, which reaches the local node through
    // other nodes.
    this.#stale.set(view, nowMs + MISSED_HEARTBEATS * HEARTBEAT_MS);
    this.#gossipDoubt(view.id, 0);
  }

  /**
   * Handles a probe to which a node's machine did not respond. Ignores the result if the node was heard from
   * in the meantime.
   */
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

  /**
   * Chooses the nodes whose heartbeats this node monitors: a fixed number of its predecessors on the ring of
   * all nodes. Predecessors that are suspected of having failed do not count towards that number. So this
   * node also takes over the monitoring that they were doing.
   */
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

  /**
   * Starts monitoring a node's heartbeats. The node may have failed a while ago, so it is asked for a
   * heartbeat immediately, unless it was heard from recently.
   */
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

  /**
   * Resets the failure detector's timers for a monitored node, so that the node's next heartbeat is expected
   * within one heartbeat interval after `sinceMs`.
   */
  #expect(watch: Watch, sinceMs: number): void {
    const wasNext = watch.stepMs <= this.#nextMs;
    watch.sinceMs = sinceMs;
    watch.step = "ask";
    watch.stepMs = sinceMs + HEARTBEAT_MS + ASK_LATE_MS;
    watch.lookMs = sinceMs + DOUBT_AGENT_MS;
    watch.probe = undefined;
    watch.isDoubted = false;
    // If the failure detector's timer was set for the heartbeat that has just arrived, move it to the next
    // deadline. Otherwise the timer would fire needlessly for every heartbeat that arrives on time.
    if (wasNext && this.#watches.size <= MAX_WATCHED) this.#plan();
    else this.#nextMs = Math.min(this.#nextMs, watch.stepMs);
  }

  #plan(): void {
    this.#nextMs = Infinity;
    for (const { stepMs, lookMs } of this.#watches.values()) {
      this.#nextMs = Math.min(this.#nextMs, stepMs, lookMs);
    }
  }

  /**
   * Takes the next step for a node whose heartbeat is late: first asks it for a heartbeat, then probes its
   * machine. To ask a node, adds its id to `asked`.
   */
  #step(watch: Watch, asked: string[]): void {
    const { nowMs } = this.#context;
    const { id } = watch.view;
    if (watch.step === "ask") {
      // If this timer fires late, the local node was stalled and could not have received heartbeats. Do not
      // count the delay as silence of the other node.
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

  /**
   * Fetches the state of a node with missing heartbeats. Marks the node as stale if it does not respond to
   * the fetch either.
   */
  #look(watch: Watch): void {
    const { nowMs } = this.#context;
    this.#report(watch);
    const staleMs = Math.max(watch.sinceMs + MISSED_HEARTBEATS * HEARTBEAT_MS, this.#aftermathEndMs());
    const hasFailed = this.#options.isUnresponsive(watch.view.id) || nowMs > staleMs + FETCH_TIMEOUT_MS;
    watch.lookMs = Math.max(nowMs + POLL_MS, staleMs);
    if (hasFailed && nowMs >= staleMs) this.#markStale(watch.view, nowMs + STALE_AGENT_MS);
  }

  #aftermathEndMs(): number {
    const [firstMs] = this.#deathsMs;
    const lastMs = this.#deathsMs.at(MANY_DEATHS - 1) ?? Infinity;
    return lastMs - firstMs <= AFTERMATH_MS ? lastMs + AFTERMATH_MS : -Infinity;
  }

  /**
   * Gossips that a node's heartbeats are missing. Does nothing if this node is not one of that node's regular
   * monitors, or if the missing heartbeats were already reported.
   */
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

  /** Schedules the final probe of a suspected node. If that probe fails, the node is marked as stale. */
  #confirm(watch: Watch): void {
    watch.isDoubted = this.#mustChoose = true;
    watch.probe = undefined;
    watch.step = "confirm";
    watch.stepMs = this.#nextMs = this.#context.nowMs;
  }

  /**
   * Marks another node as stale, which means that its agent no longer responds. `deadMs` is the time from
   * which the node counts as failed.
   */
  #markStale(view: NodeView, deadMs: number, machine?: { isSilent: boolean }): void {
    const { nowMs, table } = this.#context;
    this.#watches.delete(view.id);
    this.#stale.set(view, nowMs + DOUBT_AGENT_MS);
    this.#mustChoose = true;
    table.setLife(view, "stale", deadMs);
    this.#options.lifeChanged(view, machine);
  }
}

/**
 * Returns whether a node's heartbeats are monitored. A member with an incompatible protocol version is not
 * monitored, because its silence says nothing about its workloads. It counts as live for as long as it takes
 * part in gossip.
 */
function isWatchable({ kind, life, member }: NodeView): boolean {
  return kind === "hypercore" && life === "live" && !isRefused(member);
}
