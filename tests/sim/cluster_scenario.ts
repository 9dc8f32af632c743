import { Violation } from "./checks.ts";
import type { SimAgent } from "./cluster_agent.ts";
import { ClusterChecks } from "./cluster_checks.ts";
import { type Canary, ClusterWorld, type ClusterWorldOptions } from "./cluster_world.ts";
import { CALM } from "./network.ts";

export interface ClusterScenarioOptions extends ClusterWorldOptions {
  /** Duration of the phase with random faults, simulated minutes. */
  minutes: number;
  loss: number;
  canary?: Canary;
  /** Receives the world before the simulation starts. */
  observe?: (world: ClusterWorld) => void;
  /** Called at the start of each phase. */
  phase?: (name: string) => void;
}

/** Result of a simulation. */
export interface ClusterReport {
  workloads: number;
  /** Time from a node's failure until all nodes see its workloads running elsewhere. */
  repairMs: number;
  /** Time from the end of all faults until all nodes see exactly one instance of each workload. */
  healMs: number;
  spawns: number;
  stops: number;
  moves: number;
  reschedules: number;
  gossipBytesPerNodeSecond: number;
}

/** Returns a command that reproduces a simulation. */
export function clusterReplayCommand(options: ClusterScenarioOptions): string {
  const { seed, nodes, loss, minutes, profile, canary, quorum } = options;
  return `deno task sim:cluster --seed ${seed} --nodes ${nodes} --loss ${loss} --minutes ${minutes} ` +
    `--profile ${profile}${canary ? ` --canary ${canary}` : ""}${quorum ? ` --quorum ${quorum}` : ""}`;
}

/** Maximum time until all nodes have detected a failure: suspicion and its propagation. */
const DETECTION_MS = { lan: 40_000, hypercore: 150_000, wan: 150_000, local: 30_000 } as const;
const HEAL_MS = 300_000;
const IMAGES = ["example/web:1", "example/db:2", "example/job:3"];

/**
 * Simulates a cluster in phases: spawns, the failure of a machine and of an agent, and then random faults
 * during client operations. The faults are crashes, partitions, stalls, clock changes, and failures of
 * containerd and workloads. Afterwards the cluster must converge. Throws {@linkcode Violation}.
 */
export function runClusterScenario(options: ClusterScenarioOptions): ClusterReport {
  const world = new ClusterWorld({ skewMs: 30_000, ...options });
  options.observe?.(world);
  const phase = options.phase ?? (() => {});
  const checks = new ClusterChecks(world, { routeMs: DETECTION_MS[options.profile] });
  const { random } = world;
  const step = (ms: number) => {
    world.gossip.advance(world.nowMs + ms);
    checks.always();
  };
  const until = (what: string, check: () => string | undefined, limitMs: number): number => {
    const startMs = world.nowMs;
    for (;;) {
      const reason = check();
      if (reason === undefined) return world.nowMs - startMs;
      if (world.nowMs - startMs >= limitMs) throw new Violation(`${what}: ${reason}, after ${limitMs} ms`);
      step(500);
    }
  };
  const isRight = () => checks.settled() ?? checks.agreed();
  const spawn = () => {
    world.spawn(world.pick(world.up), {
      memoryMiB: 128 * (1 + random.int(3)),
      image: world.pick(IMAGES),
      isSecret: random.float() < 0.3,
      // So few names that several workloads request the same one.
      name: `name-${random.int(4 * world.agents.length)}`,
    });
  };

  // Without faults, the cluster assembles and allocates about a quarter of its memory.
  phase("assembling");
  world.startKnown();
  step(5_000);
  phase("filling up");
  const workloads = Math.min(world.agents.length * 4, 400);
  for (let i = 0; i < workloads; i++) world.after(random.float() * 20_000, spawn);
  step(25_000);
  until("filling up", isRight, 60_000);
  if (world.wanted.size !== workloads) {
    throw new Violation(`only ${world.wanted.size} of ${workloads} were placed`);
  }
  phase("calm");
  step(70_000);
  checks.seen();
  checks.routes();

  // A machine fails and restarts.
  phase("a machine dies");
  const victim = world.agents.slice(1).reduce((a, b) =>
    a.runtime.workloads.size >= b.runtime.workloads.size ? a : b
  );
  const placedBefore = new Map(world.placements);
  const lost = [...victim.runtime.workloads.keys()];
  world.kill(victim, { machine: true });
  if (options.canary === "every-node-reschedules") everyNodeReschedules(world, victim, lost);
  const repairMs = until("repair", isRight, DETECTION_MS[options.profile] + 30_000);
  for (const id of lost) {
    const starts = (world.placements.get(id) ?? 0) - (placedBefore.get(id) ?? 0);
    if (starts > 1) throw new Violation(`${id} was started ${starts} times when its one node died`);
  }
  phase("it comes back");
  world.restart(victim);
  until("the return", isRight, HEAL_MS);
  // Waits until its outdated instances have ended; otherwise one could replace an instance that fails next.
  step(15_000);
  until("the end of outdated instances", isRight, HEAL_MS);

  // An agent fails while its containers keep running. After its restart the rescheduled instances must win,
  // although this node has the lowest id and would win a tie.
  phase("an agent dies");
  const silent = world.agents[0];
  const orphans = [...silent.runtime.workloads.keys()];
  world.kill(silent, { machine: false });
  until("the second repair", isRight, DETECTION_MS[options.profile] + 30_000);
  phase("it comes back");
  world.restart(silent);
  until("the second return", isRight, HEAL_MS);
  for (const id of orphans) {
    if (silent.runtime.isRunning(id)) {
      throw new Violation(`${id} went back to the node that was thought dead`);
    }
  }

  phase("trouble");
  const problem = new Problem(world);
  const endMs = world.nowMs + options.minutes * 60_000;
  const bytes = world.gossip.network.bytes;
  const fromMs = world.nowMs;
  world.gossip.network.conditions = { loss: options.loss, delayMs: 1, jitterMs: 20, duplicate: 0.01 };
  let nextMs = world.nowMs;
  while (world.nowMs < endMs) {
    if (world.nowMs >= nextMs) {
      problem.something();
      if (world.wanted.size < workloads && random.float() < 0.5) spawn();
      nextMs = world.nowMs + random.float() * 8_000;
    }
    step(250);
  }
  const gossipBytesPerNodeSecond = (world.gossip.network.bytes - bytes) / world.agents.length /
    ((world.nowMs - fromMs) / 1_000);

  phase("healing");
  problem.end();
  world.gossip.network.conditions = CALM;
  const healMs = until("healing", isRight, HEAL_MS);
  // Without faults the state must remain correct.
  phase("calm again");
  step(90_000);
  const reason = isRight();
  if (reason !== undefined) throw new Violation(`after the calm: ${reason}`);
  checks.seen();
  checks.routes();
  const { spawns, stops, moves, reschedules } = world.counts;
  return {
    workloads: world.wanted.size,
    repairMs,
    healMs,
    spawns,
    stops,
    moves,
    reschedules,
    gossipBytesPerNodeSecond: Math.round(gossipBytesPerNodeSecond),
  };
}

/** Random faults and concurrent client operations. */
class Problem {
  readonly #world: ClusterWorld;
  readonly #down = new Set<SimAgent>();
  #isCut = false;

  constructor(world: ClusterWorld) {
    this.#world = world;
  }

  /** Causes a random fault or operation. */
  something(): void {
    const { random } = this.#world;
    const things: [number, () => void][] = [
      [3, () => this.#crash()],
      [3, () => this.#partition()],
      [2, () => this.#stall()],
      [2, () => this.#breakContainerd()],
      [4, () => this.#workloadDies()],
      [4, () => this.#stop()],
      [4, () => this.#move()],
      [1, () => this.#drain()],
      [1, () => this.#clock()],
    ];
    let at = random.float() * things.reduce((sum, [weight]) => sum + weight, 0);
    for (const [weight, happen] of things) {
      at -= weight;
      if (at < 0) return happen();
    }
  }

  /** Ends all faults. */
  end(): void {
    const world = this.#world;
    world.gossip.network.partition();
    this.#isCut = false;
    for (const agent of this.#down) world.restart(agent);
    this.#down.clear();
    for (const agent of world.agents) {
      agent.node.stalledUntilMs = Math.min(agent.node.stalledUntilMs, world.nowMs);
      agent.node.disturbedMs = world.nowMs;
      agent.runtime.brokenUntilMs = 0;
      if (agent.isCordoned) agent.cordon(false);
    }
  }

  #crash(): void {
    const world = this.#world;
    if (this.#down.size >= world.agents.length / 3) return;
    const agent = world.pick(world.up);
    this.#down.add(agent);
    world.kill(agent, { machine: world.random.float() < 0.5 });
    world.after(world.random.float() * 120_000, () => {
      if (!this.#down.delete(agent)) return;
      world.restart(agent, { moved: world.random.float() < 0.3 });
    });
  }

  #partition(): void {
    const world = this.#world;
    if (this.#isCut) return;
    this.#isCut = true;
    const { network } = world.gossip;
    const share = 0.1 + world.random.float() * 0.4;
    const side = world.agents.map(() => world.random.float() < share);
    const across = (from: number, to: number) => side[from] !== side[to];
    const kind = world.pick(["whole", "one-way", "flapping"]);
    if (kind === "whole") network.partition(across);
    else if (kind === "one-way") network.partition((from, to) => side[from] && !side[to]);
    else network.partition((from, to) => across(from, to) && Math.floor(world.nowMs / 7_000) % 2 === 0);
    world.after(world.random.float() * 150_000, () => {
      network.partition();
      this.#isCut = false;
      for (const agent of world.agents) agent.node.disturbedMs = world.nowMs;
    });
  }

  #stall(): void {
    const world = this.#world;
    const { node } = world.pick(world.up);
    node.stalledUntilMs = world.nowMs + world.random.float() * 30_000;
    node.disturbedMs = node.stalledUntilMs;
  }

  #breakContainerd(): void {
    const world = this.#world;
    world.pick(world.up).runtime.brokenUntilMs = world.nowMs + world.random.float() * 60_000;
  }

  #workloadDies(): void {
    const { runtime } = this.#world.pick(this.#world.up);
    const ids = [...runtime.workloads.keys()];
    if (ids.length > 0) runtime.die(this.#world.pick(ids));
  }

  #stop(): void {
    const world = this.#world;
    if (world.wanted.size > 0) world.stop(world.pick(world.up), world.pick([...world.wanted.keys()]));
  }

  #move(): void {
    const world = this.#world;
    if (world.wanted.size === 0) return;
    world.move(world.pick(world.up), world.pick([...world.wanted.keys()]), world.pick(world.up).id);
  }

  #drain(): void {
    const world = this.#world;
    const agent = world.pick(world.up);
    world.drain(world.pick(world.up), agent);
    world.after(world.random.float() * 60_000, () => {
      if (agent.isCordoned) agent.cordon(false);
    });
  }

  /** Changes a node's clock by up to a minute. */
  #clock(): void {
    const agent = this.#world.pick(this.#world.up);
    agent.skewMs += Math.round((this.#world.random.float() * 2 - 1) * 60_000);
  }
}

/**
 * Injects a bug, the behavior of the original: every node that notices a failure reschedules the workloads.
 */
function everyNodeReschedules(world: ClusterWorld, victim: SimAgent, ids: readonly string[]): void {
  for (const agent of world.up) {
    world.after(4_000, () => {
      for (const id of ids) {
        const record = victim.runtime.workloads.get(id);
        if (record) agent.placeSomewhere({ ...record, generation: record.generation + 1n }, () => {});
      }
    });
  }
}
