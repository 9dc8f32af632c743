import type { NodeMetrics, Series } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";

/** Number of minutes in a chart. */
export const MINUTES = 60;
const MINUTE_MS = 60_000;
const FIELDS = ["cpus", "memoryMib", "requests", "errors", "p95Ms"] as const;

/** Resource use, requests and latency of a workload or node. */
export type Metrics = Record<typeof FIELDS[number], number>;

/**
 * Metrics of the last hour, one value per minute, oldest first. The last value is the average of the current
 * minute so far.
 */
export type MetricsHistory = Record<typeof FIELDS[number], readonly number[]>;

interface History {
  values: Record<typeof FIELDS[number], number[]>;
  /** The minute to which the last entry in `values` belongs, counted since the epoch. */
  minute: number;
  /**
   * Number of measurements that were averaged into the last entry of `values`, which is the current minute's.
   */
  count: number;
}

/**
 * Stores the current metrics of all nodes and workloads. The history of the last hour is kept only for nodes
 * and workloads that are displayed.
 */
export class MetricsStore {
  readonly nodes = new Map<string, NodeMetrics>();
  #current = new Map<string, Metrics>();
  readonly #histories = new Map<string, History>();
  readonly #wanted = new Set<string>();
  readonly #fetch: (ids: string[]) => Promise<Series[]>;
  readonly #onLoaded: () => void;

  /**
   * `fetch` returns the measurements of the last hour for the workloads and nodes with the given ids. `onLoaded` is called after
   * they have arrived, to redraw the charts.
   */
  constructor(fetch: (ids: string[]) => Promise<Series[]>, onLoaded: () => void) {
    this.#fetch = fetch;
    this.#onLoaded = onLoaded;
  }

  /**
   * Discards all metrics. Call it after the connection to the agent was interrupted, because they are
   * outdated then.
   */
  clear(): void {
    this.nodes.clear();
    this.#histories.clear();
    this.#wanted.clear();
  }

  /**
   * Discards the measurements of a node that no longer responds. Otherwise the workloads that were
   * rescheduled from that node would count twice.
   */
  drop(nodeId: string): void {
    if (this.nodes.delete(nodeId)) this.#current = sum(this.nodes.values());
  }

  /** Applies new measurements of some nodes. `nowMs` is the agent's time. */
  apply(metrics: readonly NodeMetrics[], nowMs: number): void {
    if (metrics.length === 0) return;
    for (const node of metrics) this.nodes.set(node.nodeId, node);
    this.#current = sum(this.nodes.values());
    const minute = Math.floor(nowMs / MINUTE_MS);
    for (const [id, history] of this.#histories) {
      advance(history, minute);
      const values = this.of(id);
      for (const field of FIELDS) {
        const row = history.values[field];
        const last = (row[MINUTES - 1] * history.count + values[field]) / (history.count + 1);
        // A new array, because charts are rendered again only if the reference has changed.
        history.values[field] = row.with(MINUTES - 1, last);
      }
      history.count++;
    }
  }

  /** Returns the current load of a workload or node. */
  of(id: string): Metrics {
    return this.#current.get(id) ?? NONE;
  }

  /**
   * Returns the measurements of the last hour for a workload or node. The first call returns zeros and fetches the measurements in
   * the background. The fetches of one rendering are batched.
   */
  historyOf(id: string): MetricsHistory {
    const known = this.#histories.get(id);
    if (known === undefined && !this.#wanted.has(id)) {
      if (this.#wanted.size === 0) setTimeout(() => void this.#load());
      this.#wanted.add(id);
    }
    return known?.values ?? EMPTY;
  }

  async #load(): Promise<void> {
    const ids = [...this.#wanted];
    const series = await this.#fetch(ids).catch(() => []);
    const found = new Map(series.map((each) => [each.id, each]));
    this.#wanted.clear();
    for (const id of ids) {
      const values = Object.fromEntries(
        FIELDS.map((field) => [field, [...found.get(id)?.[field] ?? EMPTY[field]]]),
      );
      this.#histories.set(id, { values: values as History["values"], minute: 0, count: 0 });
    }
    this.#onLoaded();
  }
}

const NONE: Metrics = { cpus: 0, memoryMib: 0, requests: 0, errors: 0, p95Ms: 0 };
const ZEROS: readonly number[] = new Array(MINUTES).fill(0);
const EMPTY: MetricsHistory = { cpus: ZEROS, memoryMib: ZEROS, requests: ZEROS, errors: ZEROS, p95Ms: ZEROS };

/**
 * Returns the metrics of nodes and workloads by id. A workload's metrics are summed over all nodes, because every node can receive
 * requests for it.
 */
function sum(nodes: Iterable<NodeMetrics>): Map<string, Metrics> {
  const sums = new Map<string, Metrics>();
  for (const { nodeId, busyCpus, usedMemoryBytes, workloads } of nodes) {
    const node: Metrics = { ...NONE, cpus: busyCpus, memoryMib: Number(usedMemoryBytes) / 2 ** 20 };
    sums.set(nodeId, node);
    for (const { id, cpus, memoryBytes, requests, errors, p95Ms } of workloads) {
      const before = sums.get(id) ?? NONE;
      sums.set(id, {
        cpus: before.cpus + cpus,
        memoryMib: before.memoryMib + Number(memoryBytes) / 2 ** 20,
        requests: before.requests + requests,
        errors: before.errors + errors,
        p95Ms: Math.max(before.p95Ms, p95Ms),
      });
      node.requests += requests;
      node.errors += errors;
    }
  }
  return sums;
}

/**
 * Shifts a series of per-minute measurements so that its last value belongs to `minute`. New values are zero.
 */
function advance(history: History, minute: number): void {
  const passed = history.minute === 0 ? 1 : Math.min(MINUTES, minute - history.minute);
  if (passed <= 0) return;
  for (const field of FIELDS) {
    history.values[field] = [...history.values[field].slice(passed), ...new Array(passed).fill(0)];
  }
  history.minute = minute;
  history.count = 0;
}
