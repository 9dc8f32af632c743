import { type AppCanary, AppCluster, type ShopVersion } from "./app_cluster.ts";
import { Violation } from "./checks.ts";
import type { SimAgent } from "./cluster_agent.ts";
import { ClusterWorld } from "./cluster_world.ts";

export interface AppScenarioOptions {
  seed: number;
  nodes: number;
  /** Duration of the phase with random faults, simulated minutes. */
  minutes: number;
  canary?: AppCanary;
}

/** Result of a simulation. */
export interface AppReport {
  deploys: number;
  partitions: number;
  crashes: number;
  /** Time from the end of all faults until one revision of each application runs, milliseconds. */
  healMs: number;
}

const SETTLE_MS = 180_000;
const HEAL_MS = 600_000;
const STEP_MS = 500;
const NAMES = ["shop", "blog"];
const FIRST: ShopVersion = { web: "web:0", db: "db:0", files: "files:0", filesName: "files", subfolder: "" };

/** Returns a command that reproduces a simulation. */
export function appReplayCommand({ seed, nodes, minutes, canary }: AppScenarioOptions): string {
  return `deno task sim:apps --seed ${seed} --nodes ${nodes} --minutes ${minutes}${
    canary ? ` --canary ${canary}` : ""
  }`;
}

/**
 * Simulates applications that are deployed and updated: first without faults, then while nodes and their controllers die, and with
 * deploys on both sides of partitions. Afterwards one revision of each must run. Throws {@linkcode Violation}.
 */
export function runAppScenario({ seed, nodes, minutes, canary }: AppScenarioOptions): AppReport {
  const world = new ClusterWorld({ seed, nodes, profile: "lan", quorum: "majority", skewMs: 10_000 });
  const apps = new AppCluster(world, canary);
  const { random } = world;
  const report: AppReport = { deploys: 0, partitions: 0, crashes: 0, healMs: 0 };
  const step = (check: () => void = () => {}) => {
    world.gossip.advance(world.nowMs + STEP_MS);
    apps.always();
    check();
  };
  const settle = (what: string, limitMs: number, check?: () => void): number => {
    const startMs = world.nowMs;
    for (let reason = apps.settled(); reason !== undefined; reason = apps.settled()) {
      if (world.nowMs - startMs > limitMs) throw new Violation(`${what}: ${reason}, after ${limitMs} ms`);
      step(check);
    }
    return world.nowMs - startMs;
  };
  let version = 0;
  const deploy = (through: SimAgent, isBroken = false) => {
    report.deploys++;
    const web = isBroken ? "web:broken" : `web:${++version}`;
    apps.deploy(world.pick(NAMES), {
      web,
      parallelism: report.deploys % 2,
      db: `db:${Math.floor(version / 3)}`,
      files: `files:${Math.floor(version / 2)}`,
      filesName: world.pick(["files", "files", "media"]),
      subfolder: world.pick(["", "", "/new"]),
    }, through);
  };

  world.startKnown();
  for (let i = 0; i < 20; i++) step();
  for (const name of NAMES) apps.deploy(name, FIRST, world.pick(world.up));
  settle("the first deployment", SETTLE_MS);

  // Without faults, an update never reduces the number of running replicas, and a failed one changes nothing.
  for (const isBroken of [false, true, false]) {
    const minimum = new Map(NAMES.map((name) => [name, apps.running(name, "web")]));
    deploy(world.pick(world.up), isBroken);
    const check = () => {
      for (const [name, least] of minimum) {
        const now = apps.running(name, "web");
        if (now < least) throw new Violation(`${name} has ${now} replicas during an update, ${least} before`);
      }
    };
    settle("an update", SETTLE_MS, check);
  }

  const endMs = world.nowMs + minutes * 60_000;
  const down = new Set<SimAgent>();
  const revive = () => {
    for (const agent of down) world.restart(agent);
    down.clear();
  };
  while (world.nowMs < endMs) {
    const through = world.pick(world.up);
    deploy(through, random.float() < 0.2);
    const kind = random.int(4);
    if (kind === 0 && down.size === 0) {
      // The controller dies during the rollout.
      report.crashes++;
      world.after(random.float() * 15_000, () => {
        if (world.nowMs >= endMs) return; // nothing would start it again
        down.add(through);
        world.kill(through, { machine: random.float() < 0.5 });
      });
    }
    if (kind === 1) {
      report.partitions++;
      const share = 0.2 + random.float() * 0.6;
      const side = world.agents.map(() => random.float() < share);
      world.gossip.network.partition((from, to) => side[from] !== side[to]);
      world.after(20_000 + random.float() * 20_000, () => deploy(world.pick(world.up)));
    }
    for (const pauseMs = world.nowMs + random.float() * 90_000; world.nowMs < pauseMs;) step();
    world.gossip.network.partition();
    if (random.float() < 0.5) revive();
  }
  world.gossip.network.partition();
  revive();
  report.healMs = settle("healing", HEAL_MS);
  return report;
}
