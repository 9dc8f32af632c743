import { PEER_LIMITS } from "../../agent/cluster/peer/limits.ts";
import { Violation } from "./checks.ts";
import type { SimAgent } from "./cluster_agent.ts";
import { ClusterChecks } from "./cluster_checks.ts";
import type { ClusterWorld } from "./cluster_world.ts";
import { FormedCluster, REPLICAS } from "./formed_cluster.ts";
import type { Traffic } from "./wire.ts";

const DAY_MS = 86_400_000;
/** Number of agents that index all workloads. */
const OBSERVERS = 10;
/** Records of a deploy that fit into gossip, with their size; and the size of its revision, which all nodes fetch. Bytes. */
const [SMALL_RECORDS, SMALL_RECORD_BYTES, REVISION_BYTES] = [3, 600, 4_000];
/** Size of the digests with which a comparison of records begins, bytes. */
const BUCKETS_BYTES = 2_048;
/** Time within which all nodes must agree after a deploy or a failure, milliseconds. */
const SETTLE_MS = 60_000;

export interface LargeClusterOptions {
  seed: number;
  nodes: number;
  workloads: number;
  deploysPerDay: number;
  /** Duration of the idle phase, and of that with deploys; simulated seconds. */
  seconds: number;
  /** Number of machines that lose their power at one moment. */
  deaths: number;
  /** Called at the start of each phase but the first. */
  phase?: (name: string, world: ClusterWorld) => void;
}

/** Result of {@linkcode runLargeCluster}. Traffic is in bytes per node and second; times count from the deaths, in milliseconds. */
export interface LargeClusterReport {
  idle: Traffic & { total: number };
  deploying: Traffic & { total: number };
  deploys: number;
  /** Time until all nodes take the dead ones for unreachable. */
  detectedMs: number;
  /** Time until the first rescheduling begins, and until all workloads run again; undefined if there was none. */
  rescheduledMs?: number;
  repairedMs?: number;
  /** Largest number of connections that a node has had from others at one time. */
  mostConnections: number;
}

/**
 * Simulates a formed cluster: idle, with deploys, and through the death of machines while the deploys go on. Throws
 * {@linkcode Violation} if a limit is exceeded, a healthy node is taken for failed, or the nodes do not agree in time.
 */
export function runLargeCluster(options: LargeClusterOptions): LargeClusterReport {
  const { seconds, deaths, phase = () => {} } = options;
  const cluster = new FormedCluster({ ...options, observers: OBSERVERS, doomed: deaths });
  const { world, wire } = cluster, run = new LargeRun(cluster);
  phase("idle", world);
  const idle = wire.during(() => run.pass(seconds * 1_000));
  phase("deploys", world);
  const deploys = new Deploys(cluster, options);
  const deploying = wire.during(() => run.pass(seconds * 1_000));
  if (world.counts.reschedules > 0) throw new Violation("workloads were rescheduled without a failure");
  phase("machines die", world);
  const times = run.kill();
  deploys.end();
  phase("settling", world);
  run.until(() => run.checks.settled() ?? run.disagreement());
  run.checkAlarms();
  return { idle, deploying, deploys: deploys.count, ...times, mostConnections: wire.mostConnections };
}

/** Advances a formed cluster, and checks it. */
class LargeRun {
  readonly checks: ClusterChecks;

  constructor(readonly cluster: FormedCluster) {
    this.checks = new ClusterChecks(cluster.world, { routeMs: SETTLE_MS });
  }

  pass(durationMs: number): void {
    const { world, wire } = this.cluster, endMs = world.nowMs + durationMs;
    while (world.nowMs < endMs) {
      world.gossip.advance(Math.min(endMs, world.nowMs + 1_000));
      this.checks.always();
      if (wire.mostConnections > PEER_LIMITS.connections) {
        throw new Violation(
          `a node has ${wire.mostConnections} connections, the limit is ${PEER_LIMITS.connections}`,
        );
      }
    }
  }

  /** Advances until `check` returns no reason. */
  until(check: () => string | undefined, stepMs = 1_000): void {
    const { world } = this.cluster, endMs = world.nowMs + SETTLE_MS;
    for (let reason = check(); reason !== undefined; reason = check()) {
      if (world.nowMs >= endMs) throw new Violation(`${reason}, after ${SETTLE_MS} ms`);
      this.pass(stepMs);
    }
  }

  /** Cuts the power of the doomed machines, and waits until their workloads run elsewhere. */
  kill(): Pick<LargeClusterReport, "detectedMs" | "rescheduledMs" | "repairedMs"> {
    const { world, doomed } = this.cluster, startMs = world.nowMs;
    let lost = doomed.flatMap(({ runtime }) => [...runtime.workloads.keys()]);
    for (const agent of doomed) world.kill(agent, { machine: true });
    const ids = doomed.map(({ id }) => id);
    let unaware = world.up, [detectedMs, rescheduledMs, repairedMs]: (number | undefined)[] = [];
    this.until(() => {
      const tookMs = world.nowMs - startMs;
      unaware = unaware.filter(({ core }) => ids.some((id) => core.lifeOf(id) === "live"));
      if (unaware.length === 0) detectedMs ??= tookMs;
      if (world.counts.reschedules > 0) rescheduledMs ??= tookMs;
      if (rescheduledMs !== undefined) {
        const running = new Set(world.up.flatMap(runningIds));
        lost = lost.filter((id) => world.wanted.has(id) && !running.has(id));
        if (lost.length === 0) repairedMs ??= tookMs;
      }
      if (unaware.length > 0) return `${unaware.length} nodes have not noticed all deaths`;
      if (lost.length > 0) return `${lost.length} workloads of dead nodes do not run`;
    }, 250);
    return { detectedMs: detectedMs!, rescheduledMs, repairedMs };
  }

  /** Returns a node that lacks the latest state of another, or an observer that does not list a workload where it runs. */
  disagreement(): string | undefined {
    const { world: { up }, observers } = this.cluster;
    for (const { core, node } of observers) {
      const listed = new Map(core.list().map(({ workload, nodeId }) => [workload.id, nodeId]));
      const other = up.find((agent) => runningIds(agent).some((id) => listed.get(id) !== agent.id));
      if (other !== undefined) return `${node.name} does not list all workloads of ${other.node.name}`;
    }
    const versions = new Map(up.map(({ id, core }) => [id, core.version.version]));
    for (const { core, node } of up) {
      const other = core.nodes().find(({ id, header }) =>
        versions.has(id) && header?.version !== versions.get(id)
      );
      if (other !== undefined) return `${node.name} lacks the latest state of ${other.name}`;
    }
  }

  /** Throws if a node has ever reported another one as failed that was not doomed. */
  checkAlarms(): void {
    const { world, doomed } = this.cluster, names = new Set(doomed.map(({ node }) => node.name));
    for (const { notes, node } of world.up) {
      for (const note of notes) {
        const name = note.match(/^Node "(.*)" (failed|sends no heartbeats)/)?.[1];
        if (name !== undefined && !names.has(name)) throw new Violation(`${node.name} has reported: ${note}`);
      }
    }
  }
}

/** Replaces all replicas of one application after the other. It imitates the controllers and the records, which other simulations have. */
class Deploys {
  count = 0;
  #isOver = false;

  constructor(readonly cluster: FormedCluster, { deploysPerDay, workloads }: LargeClusterOptions) {
    const next = () => {
      if (this.#isOver) return;
      this.#deploy(this.count++ % Math.ceil(workloads / REPLICAS));
      cluster.world.after(DAY_MS / deploysPerDay, next);
    };
    if (deploysPerDay > 0 && workloads > 0) cluster.world.after(0, next);
  }

  end(): void {
    this.#isOver = true;
  }

  #deploy(application: number): void {
    const { cluster, cluster: { world, wire } } = this, through = world.pick(cluster.observers);
    for (let i = 0; i < SMALL_RECORDS; i++) {
      through.feed((nowMs) => through.core.recordWritten(nowMs, world.random.bytes(SMALL_RECORD_BYTES)));
    }
    for (const { node } of world.up) {
      if (node === through.node) continue;
      for (const bytes of [BUCKETS_BYTES, REVISION_BYTES]) {
        wire.call(node.index, through.node.index);
        wire.payload({}, () => bytes);
      }
    }
    for (const [slot, { workload }] of through.core.replicas(`app-${application}`).entries()) {
      const record = cluster.replica(application, slot);
      world.uncertain.add(record.id);
      through.placeSomewhere(record, (error) => {
        if (error !== undefined) return;
        world.uncertain.delete(record.id);
        world.wanted.set(record.id, record);
        world.stop(through, workload.id);
      });
    }
  }
}

function runningIds({ runtime }: SimAgent): string[] {
  return [...runtime.workloads.keys()].filter((id) => runtime.isRunning(id));
}
