/** Outcome of a gossip probe. */
export interface ProbeResult {
  /** Name of the node that was probed. */
  node: string;
  /**
   * How the probe was acknowledged. `direct`: within the timeout. `late`: after the timeout, or by an indirect probe through
   * another node. `stream`: only over TCP. `failed`: not at all.
   */
  via: "direct" | "late" | "stream" | "failed";
  rttMs: number | undefined;
}

/** Measured quality of the network path to a peer. */
export interface LineMetrics {
  /** Median of the latest round-trip times. */
  latencyMs?: number;
  /** Standard deviation of the latest round-trip times, in milliseconds. */
  jitterMs?: number;
  /** Percentage of recent probes that were not acknowledged directly within the timeout. */
  packetLossPercent?: number;
}

/**
 * Maximum number of peers with stored measurements. Beyond the limit, the least recently probed peer is
 * evicted.
 */
export const MAX_MEASURED_PEERS = 16_384;
/** Maximum number of round-trip times stored per peer, from which latency and jitter are calculated. */
export const RTT_SAMPLES = 10;
/** Maximum number of probes stored per peer, from which packet loss is calculated. */
export const LOSS_WINDOW = 50;
/** Maximum age of the samples for packet loss, in milliseconds. */
export const LOSS_WINDOW_MS = 1_800_000;
/** Minimum number of probes that are needed to calculate packet loss. */
export const MIN_LOSS_SAMPLES = 5;
/** Minimum number of round-trip times that are needed to calculate jitter. */
const MIN_JITTER_SAMPLES = 3;

interface Line {
  rttsMs: number[];
  probes: { atMs: number; isLost: boolean }[];
}

/**
 * Latency, jitter and packet loss between this node and its peers, measured by gossip probes. A pure state
 * machine; `nowMs` is a monotonic time.
 */
export class LineQuality {
  /**
   * Measured round-trip times and packet loss to each other node, by node name, least recently probed first.
   */
  readonly #lines = new Map<string, Line>();

  /** Number of other nodes for which round-trip times and packet loss have been measured. */
  get size(): number {
    return this.#lines.size;
  }

  /** Adds the result of a probe of another node to the measurements of the path to that node. */
  record({ node, via, rttMs }: ProbeResult, nowMs: number): void {
    const line = this.#lines.get(node) ?? { rttsMs: [], probes: [] };
    this.#lines.delete(node);
    this.#lines.set(node, line);
    if (this.#lines.size > MAX_MEASURED_PEERS) this.#lines.delete(this.#lines.keys().next().value!);
    if (via === "direct" && rttMs !== undefined) push(line.rttsMs, rttMs, RTT_SAMPLES);
    push(line.probes, { atMs: nowMs, isLost: via !== "direct" }, LOSS_WINDOW);
  }

  /** Discards the latency and packet loss measurements for another node. */
  forget(node: string): void {
    this.#lines.delete(node);
  }

  /** Returns the measured quality of the path to a peer; empty if there are no probes. */
  to(node: string, nowMs: number): LineMetrics {
    const line = this.#lines.get(node);
    if (line === undefined) return {};
    const { rttsMs } = line;
    const probes = line.probes.filter(({ atMs }) => nowMs - atMs <= LOSS_WINDOW_MS);
    return {
      ...(rttsMs.length > 0 && { latencyMs: lowerMedian(rttsMs) }),
      ...(rttsMs.length >= MIN_JITTER_SAMPLES && { jitterMs: standardDeviation(rttsMs) }),
      ...(probes.length >= MIN_LOSS_SAMPLES && { packetLossPercent: lossPercent(probes) }),
    };
  }

  /**
   * Returns the quality of this node's connectivity: the lower median of each value over all peers, so that one bad path does not
   * dominate. Exception: if half or more of the peers have too few probes, packet loss is calculated from the pooled probes of all
   * peers.
   */
  overall(nowMs: number): LineMetrics {
    const lines = Array.from(this.#lines.keys(), (node) => this.to(node, nowMs));
    const metrics: LineMetrics = {};
    for (const key of ["latencyMs", "jitterMs", "packetLossPercent"] as const) {
      const values = lines.flatMap((line) => line[key] ?? []);
      if (values.length > 0) metrics[key] = lowerMedian(values);
    }
    const withLoss = lines.filter(({ packetLossPercent }) => packetLossPercent !== undefined).length;
    if (withLoss * 2 <= lines.length) {
      const probes = [...this.#lines.values()].flatMap((line) =>
        line.probes.filter(({ atMs }) => nowMs - atMs <= LOSS_WINDOW_MS)
      );
      if (probes.length >= MIN_LOSS_SAMPLES) metrics.packetLossPercent = lossPercent(probes);
    }
    return metrics;
  }
}

/** Returns the median. For an even number of values, returns the lower of the two middle values. `values` must not be empty. */
function lowerMedian(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[(values.length - 1) >> 1];
}

function standardDeviation(values: readonly number[]): number {
  const mean = values.reduce((sum, value) => sum + value, 0) / values.length;
  return Math.sqrt(values.reduce((sum, value) => sum + (value - mean) ** 2, 0) / values.length);
}

function lossPercent(probes: readonly { isLost: boolean }[]): number {
  return 100 * probes.filter(({ isLost }) => isLost).length / probes.length;
}

function push<T>(list: T[], value: T, limit: number): void {
  list.push(value);
  if (list.length > limit) list.shift();
}
