import { fromJson } from "@bufbuild/protobuf";
import { ServiceSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { median } from "../bench/support/stats.ts";
import { AppCluster } from "./app_cluster.ts";
import { Violation } from "./checks.ts";
import { ClusterWorld } from "./cluster_world.ts";

export interface RecoveryOptions {
  seed: number;
  nodes: number;
  /** Number of services with one replica each, a multiple of {@linkcode SERVICES_PER_APPLICATION}. */
  services: number;
  /** Number of measured failures. */
  failures: number;
}

/** Result of {@linkcode measureRecovery}. Times are medians. */
export interface RecoveryReport {
  /** Time from the failure of a node until a certain one of its services runs on another node, milliseconds. */
  oneMs: number;
  /** Time from the failure of a node until all of its services run on other nodes, milliseconds. */
  allMs: number;
  /** Largest number of services on a failed node. */
  most: number;
  /** Number of records that a node's controller reads per minute while nothing changes. */
  idleReads: number;
  /** The same while nodes fail and return. */
  busyReads: number;
}

const SERVICES_PER_APPLICATION = 10;
/** As in `LiveAppsView`; without it, large clusters take much longer to simulate. */
const RANKING_MS = 1_000;
const STEP_MS = 50;
const LIMIT_MS = 600_000;
/** Time after each change until the controllers have ended their rollouts and all nodes know the state of the others. */
const SETTLE_MS = 15_000;
const MINUTE_MS = 60_000;

/**
 * Measures how fast the services of a failed node run again on other nodes: one of them, and all. Also measures the work of the
 * controllers. Throws {@linkcode Violation} if the services do not recover.
 */
export function measureRecovery({ seed, nodes, services, failures }: RecoveryOptions): RecoveryReport {
  const world = new ClusterWorld({ seed, nodes, profile: "hypercore", quorum: "majority" });
  const apps = new AppCluster(world);
  apps.rankingMs = RANKING_MS;
  const recovery = new Recovery(world, apps);
  world.startKnown();
  world.gossip.advance(MINUTE_MS / 2);
  const names = Array.from({ length: services / SERVICES_PER_APPLICATION }, (_, i) => `app-${i}`);
  recovery.deploy(names, SERVICES_PER_APPLICATION);
  const idleReads = recovery.readsDuring(() => world.gossip.advance(world.nowMs + MINUTE_MS));
  const recoveries: number[][] = [];
  const busyReads = recovery.readsDuring(() => {
    for (let i = 0; i < failures; i++) recoveries.push(recovery.fail());
  });
  return {
    oneMs: median(recoveries.map(median)),
    allMs: median(recoveries.map((tookMs) => Math.max(...tookMs))),
    most: Math.max(...recoveries.map(({ length }) => length)),
    idleReads,
    busyReads,
  };
}

/** Applications on a simulated cluster whose nodes fail one after the other. */
class Recovery {
  #replicas = 0;

  constructor(private readonly world: ClusterWorld, private readonly apps: AppCluster) {}

  /** Deploys applications, and waits until they run. */
  deploy(names: readonly string[], services: number): void {
    const template = { imageRef: "web:1", memory: 64 };
    for (const name of names) {
      const through = this.world.pick(this.world.up);
      this.apps.names.push(name);
      this.apps.nodes.get(through)!.deploy(
        name,
        Array.from({ length: services }, (_, i) => fromJson(ServiceSchema, { name: `s${i}`, template })),
      );
    }
    this.#replicas += names.length * services;
    this.#settle();
  }

  /**
   * Lets the machine of a node with workloads fail, and returns after it has joined again. Returns the time until each workload ran
   * on another node, milliseconds.
   */
  fail(): number[] {
    const { world } = this;
    const failed = world.pick(world.up.filter(({ runtime }) => runtime.workloads.size > 0));
    const lost = [...failed.runtime.workloads.keys()];
    world.kill(failed, { machine: true });
    const startMs = world.nowMs;
    const tookMs = new Map<string, number>();
    this.#until(() => {
      for (const id of lost) {
        const isBack = !tookMs.has(id) && world.up.some(({ runtime }) => runtime.isRunning(id));
        if (isBack) tookMs.set(id, world.nowMs - startMs);
      }
      return tookMs.size === lost.length;
    });
    world.restart(failed);
    this.#settle();
    return [...tookMs.values()];
  }

  /** Returns the number of records that a node's controller reads per minute during `work`. */
  readsDuring(work: () => void): number {
    const views = [...this.apps.nodes.values()];
    const reads = () => views.reduce((sum, view) => sum + view.reads, 0);
    const [before, startMs] = [reads(), this.world.nowMs];
    work();
    return Math.round((reads() - before) / views.length / (this.world.nowMs - startMs) * MINUTE_MS);
  }

  /** Waits until each service has one replica, and then for {@linkcode SETTLE_MS}. */
  #settle(): void {
    const { world } = this;
    this.#until(() =>
      world.up.reduce((sum, { runtime }) => sum + runtime.workloads.size, 0) === this.#replicas
    );
    world.gossip.advance(world.nowMs + SETTLE_MS);
  }

  #until(check: () => boolean): void {
    const tookMs = this.world.gossip.advanceUntil(check, { stepMs: STEP_MS, limitMs: LIMIT_MS });
    if (tookMs === undefined) throw new Violation(`not all replicas run after ${LIMIT_MS} ms`);
  }
}
