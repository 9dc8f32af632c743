import type { ClusterEvent } from "../../../proto/gen/hypercore/v1/cluster_event_pb.ts";
import type {
  DashboardUpdate,
  Link,
  NodeView,
  WorkloadView,
} from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { MetricsStore } from "./metrics.ts";

/** Maximum number of events that the timeline keeps. */
export const MAX_EVENTS = 1_000;

/** State of the cluster in the browser, assembled from the agent's updates. */
export class Cluster {
  readonly nodes = new Map<string, NodeView>();
  readonly workloads = new Map<string, WorkloadView>();
  /** The cluster events that the agent has streamed to this page, newest first. */
  events: readonly ClusterEvent[] = [];
  /**
   * Number of times that the page has connected to the agent. Components fetch their data again when this
   * number changes, because the data may be outdated.
   */
  connections = 0;
  /**
   * Whether the page has closed its streams because the tab is hidden. A browser allows only six connections
   * to an agent across all tabs.
   */
  isPaused = false;
  /** Number of times that any node has joined the cluster or come back online. */
  returns = 0;
  /**
   * When the latest update arrived, by the browser's clock, in milliseconds since the epoch. Zero before the
   * first update.
   */
  heardMs = 0;
  /** Round-trip times between nodes; empty in large clusters. */
  links: readonly Link[] = [];
  readonly metrics: MetricsStore;
  /** Titles of workloads that no longer exist, by workload id, for events that refer to them. */
  readonly #goneTitles = new Map<string, string>();
  /** Offset of the agent's clock from the browser's clock, in milliseconds; positive if the agent's clock is ahead. */
  #aheadMs = 0;

  constructor(metrics: MetricsStore) {
    this.metrics = metrics;
  }

  /**
   * Applies an update from the agent to the dashboard's copy of the cluster state. The first update of a
   * connection replaces the whole state.
   */
  apply(update: DashboardUpdate, { isFirst, nowMs }: { isFirst: boolean; nowMs: number }): void {
    if (isFirst) {
      this.connections++;
      this.isPaused = false;
      this.nodes.clear();
      this.workloads.clear();
      this.events = this.links = [];
      this.metrics.clear();
    }
    this.heardMs = nowMs;
    this.#aheadMs = Number(update.nowMs) - nowMs;
    for (const node of update.nodes) {
      if (!isFirst && node.status === "live" && this.nodes.get(node.id)?.status !== "live") this.returns++;
      this.nodes.set(node.id, node);
      if (node.status !== "live") this.metrics.drop(node.id);
    }
    for (const workload of update.workloads) this.workloads.set(workload.id, workload);
    for (const id of update.gone) {
      const workload = this.workloads.get(id);
      if (workload !== undefined) this.#goneTitles.set(id, titleOf(workload));
      if (this.#goneTitles.size > MAX_EVENTS) this.#goneTitles.delete(this.#goneTitles.keys().next().value!);
      this.nodes.delete(id);
      this.workloads.delete(id);
      this.metrics.drop(id);
    }
    if (update.events.length > 0) {
      this.events = [...update.events.toReversed(), ...this.events].slice(0, MAX_EVENTS);
    }
    if (update.links.length > 0) this.links = update.links;
    // Ignore the measurements of nodes that are no longer live. They can arrive after the node's failure was
    // reported.
    const metrics = update.metrics.filter(({ nodeId }) => this.nodes.get(nodeId)?.status === "live");
    this.metrics.apply(metrics, Number(update.nowMs));
  }

  /** Converts a time from the browser's clock to the agent's clock, in milliseconds since the epoch. */
  agentTime(nowMs: number): number {
    return nowMs + this.#aheadMs;
  }

  /** Name of the node that serves the dashboard. */
  get servedBy(): string {
    return this.nodes.values().find(({ isSelf }) => isSelf)?.name ?? location.host;
  }

  /** The nodes that are not live. */
  get downNodes(): NodeView[] {
    return this.nodes.values().filter(({ status }) => status !== "live").toArray();
  }

  nodeName(id: string): string {
    return this.nodes.get(id)?.name ?? id;
  }

  /** Returns the workload with this id, or else the newest one with this title. */
  findWorkload(idOrTitle: string): WorkloadView | undefined {
    return this.workloads.get(idOrTitle) ??
      this.workloads.values().filter((each) => titleOf(each) === idOrTitle).toArray()
        .sort((a, b) => Number(b.createdAtMs - a.createdAtMs)).at(0);
  }

  /** Reports whether this page has seen a workload with this id or title disappear. */
  hasSeenGo(idOrTitle: string): boolean {
    return this.#goneTitles.has(idOrTitle) || this.#goneTitles.values().some((title) => title === idOrTitle);
  }

  /** Returns the title of a workload, even if the workload no longer exists. */
  workloadTitle(id: string): string {
    const workload = this.workloads.get(id);
    return workload === undefined ? this.#goneTitles.get(id) ?? id : titleOf(workload);
  }

  /** Returns the round-trip time between two nodes, milliseconds; undefined if it is unknown. */
  rttMs(a: string, b: string): number | undefined {
    return this.links.find(({ fromId, toId }) => (fromId === a && toId === b) || (fromId === b && toId === a))
      ?.rttMs;
  }

  /** Reports whether the connection between two live nodes is interrupted in at least one direction. */
  isCut(a: string, b: string): boolean {
    const misses = (from: string, to: string) =>
      this.metrics.nodes.get(from)?.unreachable.includes(to) === true;
    return misses(a, b) || misses(b, a);
  }
}

/**
 * Returns the display name of a workload, as in `hypercore list`: its name, otherwise `APP/SERVICE.N` for a replica, otherwise its
 * id.
 */
export function titleOf({ id, name, application, service, slot }: WorkloadView): string {
  return name || (application === "" ? id : `${application}/${service}.${slot}`);
}

/**
 * Returns how long a workload's process has been running at `nowMs`, in milliseconds, or undefined if the
 * process is not running.
 */
export function runTimeMs(
  { status, startedAtMs }: Pick<WorkloadView, "status" | "startedAtMs">,
  nowMs: number,
): number | undefined {
  return status === "running" && startedAtMs !== 0n ? nowMs - Number(startedAtMs) : undefined;
}
