import { type StoredIncident, Visibility } from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { type ClusterEventInit, SHUTDOWN_EVENT } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { HEARTBEAT_MS, MAX_UNNOTICED_MS } from "../../cluster/core/limits.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { awaitsState, isAboutNode } from "./core/observation.ts";
import { storedEvent } from "./core/past_events.ts";
import { IncidentTracker } from "./core/tracker.ts";
import type { HistoryStore, LastRun } from "./history_store.ts";
import { Observer } from "./observer.ts";

/** How often {@linkcode Recorder.tick} must be called, in milliseconds. */
export const TICK_MS = 5_000;
/**
 * Number of ticks between two updates of the agent's "still running" timestamp. This bounds the timing error
 * for a failure that no other node has seen.
 */
export const TICKS_PER_TOUCH = 6;
/**
 * How long to collect changes before checking the affected applications and workloads for incidents, in
 * milliseconds.
 */
const SETTLE_MS = 50;
/**
 * How often the history recorder checks an application or workload again while it waits for a node to report
 * its current state, in milliseconds; see {@linkcode awaitsState}.
 */
const CONFIRM_POLL_MS = 250;

export interface RecorderOptions {
  nodeName: string;
  /** Start time of this agent, in milliseconds since the Unix epoch. */
  startedMs: number;
  /** Returns the time in milliseconds since the Unix epoch; see `HistoryClock`. */
  nowMs: () => number;
  core: Pick<ClusterCore, "reads" | "replicas" | "nodes" | "list" | "agentlessProxy" | "unattendedWriteMs">;
  apps: Pick<AppStore, "names" | "idsOf" | "record" | "revisions" | "rollout">;
  store: HistoryStore;
  /** Whether standalone workloads fail over. */
  respawns: boolean;
  /** Whether this node's proxy kept running while the agent was down. */
  wasProxyAdopted: boolean;
  /**
   * Returns whether this node can reach a majority of the cluster's nodes, over a link that is healthy enough
   * to fetch the states of those nodes.
   */
  seesCluster: () => boolean;
  /** Returns whether this node has received the other nodes' records and states since it started. */
  isInformed: () => boolean;
  /**
   * Fetches history from other nodes. Called when they may know something that this node has missed or
   * recorded wrongly, for example after it regains a majority.
   */
  askOthers: () => void;
  log: Log;
}

/**
 * Records this node's history: every cluster event, and the incidents of each application or workload that
 * has changed.
 */
export class Recorder implements Disposable {
  readonly #options: RecorderOptions;
  readonly #tracker = new IncidentTracker();
  /** Examines the cluster's state for the incident history. Undefined until the recorder has started. */
  #observer: Observer | undefined;
  /** Events that arrived before the recorder started. Undefined after the start. */
  #early: ClusterEventInit[] | undefined = [];
  readonly #changed = { subjects: new Set<string>(), nodes: new Set<string>(), shutdowns: new Set<string>() };
  /**
   * The applications and workloads that have ongoing incidents, or about which this node does not know enough
   * yet.
   */
  readonly #withProblems = new Set<string>();
  #visibility = Visibility.NONE;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #ticks = 0;
  #startedMs: number;
  #cutOffUntilMs: number | undefined;
  /**
   * When the latest doubtful outage ended. An outage of another node is doubtful if this node was cut off at
   * the time, and so may have recorded it wrongly. Cleared once this node has asked the other nodes for their
   * history.
   */
  #doubtfulEndMs: number | undefined;

  constructor(options: RecorderOptions) {
    this.#options = options;
    this.#startedMs = options.startedMs;
  }

  /**
   * Starts recording the history of events and incidents. Call it once the stored history is loaded and this
   * node has had time to join the cluster.
   */
  start(lastRun: LastRun | undefined): void {
    const { core, apps, store, nodeName, startedMs, respawns, wasProxyAdopted, isInformed } = this.#options;
    const early = this.#early ?? [];
    const observer = this.#observer = new Observer({
      core,
      apps,
      startedMs,
      respawns,
      wasProxyAdopted,
      isInformed,
      lastRun,
    });
    const nowMs = this.#options.nowMs();
    this.#early = undefined;
    early.forEach((event) => this.event(event));
    this.#look(nowMs);
    const single = core.list().flatMap(({ workload }) => workload.sourceRequest?.replica ? [] : workload.id);
    for (const subject of [...apps.names, ...single]) {
      const away = observer.whileAway(observer.observe(subject, nowMs), nodeName);
      const moment = { nowMs, visibility: this.#visibility, incidents: store.incidents(subject) };
      if (away !== undefined) this.#tracker.observe(away, moment).forEach((each) => store.putIncident(each));
      this.#changed.subjects.add(subject);
    }
    this.storeChanged();
    this.#observe();
  }

  event(event: ClusterEventInit): void {
    if (this.#early !== undefined) return void this.#early.push(event);
    const { apps, store } = this.#options;
    const stored = storedEvent(event, (name) => apps.record(name) !== undefined);
    const { kind, node, name, id, what } = stored;
    // Do not store events that only report a change of a member's tags.
    if (kind !== "member" || what !== "updated") store.addEvent(stored);
    if (kind === "member" && what === SHUTDOWN_EVENT) this.#changed.shutdowns.add(node);
    if (kind === "workload" && !name.includes("/")) this.changed(id);
    // A note about no workload, application or volume can report a change of its node.
    if (kind === "member" || kind === "note" && !event.name && !event.subject) {
      this.#changed.nodes.add(node);
      this.#schedule();
    }
  }

  /**
   * Schedules a check for new or ended incidents of the application with this name, or of the workload with
   * this id.
   */
  changed(subject: string): void {
    this.#changed.subjects.add(subject);
    this.#schedule();
  }

  /** Resumes tracking of the ongoing incidents that the store has received from other nodes. */
  storeChanged(): void {
    for (const { subject, endedAtMs } of this.#options.store.incidents()) {
      if (endedAtMs === 0) this.changed(subject);
    }
  }

  /**
   * Shifts the timestamps that this recorder keeps in memory by `stepMs`, after the system clock has jumped
   * by that amount.
   */
  clockStepped(stepMs: number): void {
    this.#startedMs += stepMs;
    if (this.#doubtfulEndMs !== undefined) this.#doubtfulEndMs += stepMs;
    if (this.#cutOffUntilMs !== undefined) this.#cutOffUntilMs += stepMs;
    this.#tracker.clockStepped(stepMs);
  }

  /** Does the periodic work. `lateMs` is how late this tick is, in milliseconds. */
  tick(lateMs: number): void {
    const { store, askOthers } = this.#options;
    const nowMs = this.#options.nowMs();
    if (lateMs > TICK_MS) {
      // This tick is late because the agent was frozen, so mark that time as unobserved. Record nothing else
      // in this tick, because the agent's view of the cluster is still out of date.
      store.cover(nowMs - lateMs - TICK_MS, this.#visibility = Visibility.NONE);
      return;
    }
    this.#look(nowMs);
    // If this node has recorded an outage that may not have been real, compare its history with those of
    // other nodes. Wait one tick after the outage's end, so that the end is in the past by their clocks too.
    // Only then can their histories disprove it.
    if (nowMs - (this.#doubtfulEndMs ?? nowMs) >= TICK_MS) {
      this.#doubtfulEndMs = undefined;
      askOthers();
    }
    if (++this.#ticks % TICKS_PER_TOUCH === 0) store.touch();
    for (const subject of this.#withProblems) this.changed(subject);
  }

  /**
   * Stops recording the history, after first recording any pending changes, such as workloads that stopped
   * during a shutdown.
   */
  [Symbol.dispose](): void {
    this.#observe();
    this.#observer = undefined;
    clearTimeout(this.#timer);
  }

  #schedule(delayMs = SETTLE_MS): void {
    if (this.#observer !== undefined) this.#timer ??= setTimeout(() => this.#observe(), delayMs);
  }

  /** Checks whether this node can reach a majority of the cluster, and records any change in the history. */
  #look(nowMs: number): void {
    const { store, seesCluster, askOthers } = this.#options;
    const before = this.#visibility;
    const visibility = seesCluster() ? Visibility.FULL : Visibility.MINORITY;
    if (visibility === before) return;
    this.#visibility = visibility;
    // This node has just regained a majority. Date the end of its isolation back by one heartbeat interval,
    // because the heartbeats that ended it arrived during that interval.
    if (before === Visibility.MINORITY) this.#cutOffUntilMs = nowMs - HEARTBEAT_MS;
    if (before !== Visibility.FULL) store.cover(nowMs, visibility);
    else this.#loseMajority(nowMs);
    if (visibility === Visibility.FULL) askOthers();
  }

  /**
   * Handles the loss of the majority. This node was cut off for a while before it noticed, so its most recent
   * incidents may wrongly blame other nodes, and are marked as unreliable.
   */
  #loseMajority(nowMs: number): void {
    const { core, store } = this.#options;
    const visibility = Visibility.MINORITY;
    const heardMs = Math.max(
      nowMs - MAX_UNNOTICED_MS,
      ...core.nodes().map(({ id }) => core.reads.presence(id).lastAliveMs ?? 0),
    );
    store.cover(Math.max(this.#startedMs, heardMs - HEARTBEAT_MS), visibility);
    for (const incident of store.incidents()) {
      const isRecent = incident.endedAtMs === 0 && incident.startedAtMs >= heardMs - MAX_UNNOTICED_MS;
      if (
        isRecent && isOneOf(incident.kind, ["node-down", "stalled"]) &&
        incident.visibility === Visibility.FULL
      ) {
        store.putIncident({ ...incident, visibility });
      }
    }
  }

  /**
   * Returns whether an incident may be a false alarm that other nodes can refute, because this node could not
   * reach a majority when it began.
   */
  #isDoubtful(incident: StoredIncident): boolean {
    if (incident.visibility === Visibility.MINORITY) return true;
    return isAboutNode(incident) && incident.node !== this.#options.nodeName &&
      incident.visibility < Visibility.FULL;
  }

  #observe(): void {
    const { core, store, log } = this.#options;
    const { subjects, nodes, shutdowns } = this.#changed;
    const observer = this.#observer;
    const nowMs = this.#options.nowMs();
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (observer === undefined) return;
    if (nodes.size > 0) this.#look(nowMs);
    for (const { id, name } of nodes.size > 0 ? core.nodes() : []) {
      if (shutdowns.has(name)) observer.shutsDown(id);
      for (const workloadId of nodes.has(name) ? core.reads.workloadIds(id) : []) {
        subjects.add(
          core.reads.instances(workloadId)[0]?.workload.sourceRequest?.replica?.application ?? workloadId,
        );
      }
    }
    const waiting: string[] = [];
    for (const subject of subjects) {
      try {
        const observation = observer.observe(subject, nowMs);
        if (observer.isIncomplete(observation)) {
          this.#withProblems.add(subject);
          continue;
        }
        if (awaitsState(observation)) waiting.push(subject);
        const moment = { nowMs, visibility: this.#visibility, incidents: store.incidents(subject) };
        const incidents = this.#tracker.observe(observation, {
          ...moment,
          cutOffUntilMs: this.#cutOffUntilMs,
        });
        for (const incident of incidents) store.putIncident(incident);
        if (incidents.some((each) => each.endedAtMs > 0 && this.#isDoubtful(each))) {
          this.#doubtfulEndMs = nowMs;
        }
        if (incidents.some(({ endedAtMs }) => endedAtMs === 0)) this.#withProblems.add(subject);
        else this.#withProblems.delete(subject);
      } catch (error) {
        log.error("cannot record an incident", { subject, error: reasonOf(error) });
      }
    }
    for (const each of [subjects, nodes, shutdowns]) each.clear();
    for (const subject of waiting) subjects.add(subject);
    if (waiting.length > 0) this.#schedule(CONFIRM_POLL_MS);
  }
}
