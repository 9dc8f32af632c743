import {
  HISTORY_MINUTES,
  LocalMetrics,
  MetricsHistory,
} from "../../agent/operations/monitoring/local_metrics.ts";
import type { TestNode } from "../cluster/nodes.ts";
import { FakeProxy } from "../../agent/workloads/testing.ts";

const MEBIBYTE = 2 ** 20;
/** Buckets of durations: about 20 ms, and about 60 ms. */
const FAST = 57, SLOW = 63;
const BUCKETS = 128;

/** Returns a number from 0 to 1 that depends only on an id. */
function numberOf(id: string): number {
  let hash = 7;
  for (const char of id) hash = (hash * 31 + char.charCodeAt(0)) % 1009;
  return hash / 1009;
}

/** Returns the simulated load of a node, so that the pictures show nothing of the machine that takes them. */
function machineOf(nodeId: string) {
  const cpus = 4, memoryMib = 16 * 1024;
  return {
    cpus,
    busyCpus: cpus * (0.1 + 0.6 * numberOf(nodeId)),
    memoryMib,
    usedMib: memoryMib * (0.2 + 0.5 * numberOf(nodeId)),
  };
}

/** Returns a curve around 1 that looks like load. */
function wave(id: string, minute: number): number {
  const phase = numberOf(id) * 40;
  return 1 + 0.25 * Math.sin(phase + minute / 8) + 0.1 * Math.sin(phase * 3 + minute / 1.7);
}

/** Requests per second to a workload through one node. */
function rateOf(id: string): number {
  return numberOf(id) < 0.3 ? 0 : 30 * numberOf(id);
}

/** A proxy that pretends to serve requests for all workloads of the cluster. */
export class BusyProxy extends FakeProxy {
  readonly #startMs = performance.now();
  ids: () => readonly string[] = () => [];

  override requests() {
    const seconds = (performance.now() - this.#startMs) / 1000;
    return Promise.resolve(
      this.ids().filter((id) => rateOf(id) > 0).map((id) => {
        const count = Math.round(rateOf(id) * seconds);
        const durations = new Uint32Array(BUCKETS);
        durations[SLOW] = Math.round(count * 0.08);
        durations[FAST] = count - durations[SLOW];
        return { id, count, errors: 0, durations };
      }),
    );
  }
}

/** Gives the workloads of test nodes a load, and the last hour a history. */
export function simulateLoad(nodes: readonly TestNode[]): void {
  for (const { engine } of nodes) {
    engine.usage = (containers) => {
      const clockUs = performance.now() * 1000;
      const none = { networkInBytes: 0, networkOutBytes: 0, diskReadBytes: 0, diskWrittenBytes: 0, pids: 4 };
      return Promise.resolve(
        new Map(containers.map(({ id }) => {
          const memoryBytes = Math.round((40 + 80 * numberOf(id)) * MEBIBYTE);
          return [id, { ...none, clockUs, cpuUs: clockUs * 0.3 * numberOf(id), memoryBytes }];
        })),
      );
    };
  }
  const read = LocalMetrics.prototype.read;
  LocalMetrics.prototype.read = async function () {
    const metrics = await read.call(this);
    const { cpus, busyCpus, memoryMib, usedMib } = machineOf(metrics.nodeId!);
    const bytes = (mib: number) => BigInt(Math.round(mib)) * BigInt(MEBIBYTE);
    return { ...metrics, cpus, busyCpus, memoryBytes: bytes(memoryMib), usedMemoryBytes: bytes(usedMib) };
  };
  const nodeIds = new Set(nodes.map(({ running }) => running.cluster.membership.self.id));
  MetricsHistory.prototype.read = (id: string, minute: number) => {
    const series = (value: number) =>
      Array.from({ length: HISTORY_MINUTES }, (_, age) => value * wave(id, minute + age));
    const isNode = nodeIds.has(id);
    return {
      cpus: series((isNode ? machineOf(id).busyCpus : 0.3 * numberOf(id)) / nodes.length),
      memoryMib: series((isNode ? machineOf(id).usedMib : 40 + 80 * numberOf(id)) / nodes.length),
      requests: series(isNode ? 60 / nodes.length : rateOf(id)),
      errors: series(0),
      p95Ms: series(isNode ? 0 : 60),
    };
  };
}
