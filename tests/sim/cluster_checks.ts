import { MAX_FETCHES, MAX_RESCHEDULES, MAX_STATES, MAX_TOMBSTONES } from "../../agent/cluster/core/limits.ts";
import type { SimAgent } from "./cluster_agent.ts";
import type { ClusterWorld } from "./cluster_world.ts";
import { Violation } from "./checks.ts";

/** Time since the last disturbance after which a node counts as healthy, milliseconds. */
const IDLE_MS = 60_000;

/** Checks the rules of docs/development/rules.md in a simulated cluster. */
export class ClusterChecks {
  readonly #world: ClusterWorld;
  /**
   * Maximum age of a route to a workload that has ended, milliseconds: the time to detect a node's failure.
   */
  readonly routeMs: number;
  #differing: SimAgent | undefined;

  constructor(world: ClusterWorld, options: { routeMs: number }) {
    this.#world = world;
    this.routeMs = options.routeMs;
  }

  /** Throws if a node exceeds its memory or a size limit, or if a workload differs from its request. */
  always(): void {
    for (const agent of this.#world.agents) {
      const { runtime, node: { name } } = agent;
      if (runtime.usedMiB > runtime.memoryMiB) {
        throw new Violation(`${name} has promised ${runtime.usedMiB} MiB of ${runtime.memoryMiB}`);
      }
      for (const { id, createdAtMs, request } of runtime.workloads.values()) {
        const wanted = this.#world.wanted.get(id);
        if (wanted && (wanted.createdAtMs !== createdAtMs || wanted.request.imageRef !== request.imageRef)) {
          throw new Violation(`${id} is another workload on ${name} than was asked for`);
        }
        if (wanted && wanted.request.env.join() !== request.env.join()) {
          throw new Violation(`${id} lost its environment on its way to ${name}`);
        }
      }
      if (agent.node.up) this.#bounded(agent);
    }
  }

  #bounded(agent: SimAgent): void {
    const { sizes } = agent.core;
    const all = this.#world.agents.length;
    const workloads = this.#world.wanted.size + this.#world.uncertain.size + this.#world.stopped.size;
    const limits: [string, number, number][] = [
      ["nodes", sizes.nodes, Math.min(all, MAX_STATES)],
      ["workloads", sizes.workloads, workloads],
      ["fetches", sizes.fetches, all],
      ["fetches in flight", sizes.fetchesInFlight, MAX_FETCHES],
      ["tombstones", sizes.tombstones, Math.min(workloads, MAX_TOMBSTONES)],
      ["endings", sizes.endings, agent.runtime.workloads.size + 1],
      ["conflicts", sizes.conflicts, workloads],
      ["duplicates", sizes.duplicates, agent.runtime.workloads.size + 1],
      ["reschedules", sizes.reschedules, workloads],
      ["reschedules under way", sizes.reschedulesUnderWay, MAX_RESCHEDULES],
      ["absent nodes", sizes.absentNodes, all],
      ["event queue", agent.node.core.sizes.eventQueue, 4_096],
    ];
    for (const [what, size, limit] of limits) {
      if (size > limit) {
        throw new Violation(`${what} of ${agent.node.name} are ${size}, the limit is ${limit}`);
      }
    }
  }

  /** Throws if a healthy node considers another healthy node unreachable, or does not have its state. */
  seen(): void {
    const { up, nowMs } = this.#world;
    const idle = up.filter(({ node }) => nowMs - node.disturbedMs > IDLE_MS && nowMs >= node.stalledUntilMs);
    const ids = new Set(idle.map(({ id }) => id));
    for (const agent of idle) {
      let seen = 0;
      for (const { id, life, header } of agent.core.nodes()) {
        if (!ids.has(id)) continue;
        if (life !== "live") throw new Violation(`${agent.node.name} takes the healthy ${id} for ${life}`);
        if (header === undefined) {
          throw new Violation(`${agent.node.name} knows nothing of the healthy ${id}`);
        }
        seen++;
      }
      if (seen !== ids.size) {
        throw new Violation(`${agent.node.name} sees ${seen} of ${ids.size} healthy nodes`);
      }
    }
  }

  /** Throws if a running node still has a route to a workload that ended more than `routeMs` ago. */
  routes(): void {
    const { up, nowMs } = this.#world;
    for (const agent of up) {
      if (nowMs - agent.node.disturbedMs < this.routeMs || nowMs < agent.node.stalledUntilMs + this.routeMs) {
        continue;
      }
      for (const { id, target, fallbacks } of agent.core.routes()) {
        for (const each of [target, ...fallbacks]) {
          const owner = each.kind === "local" ? agent : this.#world.agent(each.nodeId)!;
          if (owner.runtime.isRunning(id)) continue;
          const sinceMs = nowMs - (owner.runtime.ranMs.get(id) ?? -Infinity);
          if (sinceMs > this.routeMs) {
            throw new Violation(
              `${agent.node.name} routes ${id} to ${owner.node.name}, where it ended ${sinceMs} ms ago`,
            );
          }
        }
      }
    }
  }

  /**
   * Returns the first workload with the wrong number of running instances: one if it is wanted, none if it was
   * stopped.
   */
  settled(): string | undefined {
    const instances = this.#instances();
    for (const id of this.#world.wanted.keys()) {
      const running = instances.get(id) ?? [];
      if (running.length !== 1) return `${id} has ${running.length} live instances (${running.join(", ")})`;
    }
    for (const id of this.#world.stopped.keys()) {
      const running = instances.get(id) ?? [];
      if (running.length > 0) return `${id} was stopped and lives on ${running.join(", ")}`;
    }
  }

  /** Returns the first difference between a running node's view and the actual state of the cluster. */
  agreed(): string | undefined {
    const instances = this.#instances();
    // Checks the node that differed last time first, because it usually still does.
    const last = this.#differing;
    if (last?.node.up) {
      const reason = this.#differs(last, instances);
      if (reason !== undefined) return reason;
    }
    for (const agent of this.#world.up) {
      const reason = this.#differs(agent, instances);
      if (reason === undefined) continue;
      this.#differing = agent;
      return reason;
    }
  }

  #differs(agent: SimAgent, instances: ReadonlyMap<string, readonly string[]>): string | undefined {
    const names = new Map<string, string>();
    const routed = new Set(agent.core.routes().map(({ id }) => id));
    for (const id of this.#world.wanted.keys()) {
      const found = agent.core.find(id);
      if (found.kind !== "found") return `${agent.node.name} does not know ${id}`;
      const [first] = found.instances;
      if (!first.isLive || !instances.get(id)?.includes(first.nodeId)) {
        return `${agent.node.name} takes ${id} to be on ${first.nodeId}`;
      }
      const name = first.workload.sourceRequest?.name || id;
      if (names.has(name)) return `${agent.node.name} knows ${id} and ${names.get(name)} by one name`;
      names.set(name, id);
      if (!routed.has(id)) return `${agent.node.name} has no route to ${id}`;
    }
  }

  /** Returns the ids of the nodes that run an instance, by workload id. */
  #instances(): Map<string, string[]> {
    const instances = new Map<string, string[]>();
    for (const agent of this.#world.up) {
      for (const { id, status } of agent.runtime.workloads.values()) {
        if (status !== "running") continue;
        const of = instances.get(id);
        if (of === undefined) instances.set(id, [agent.id]);
        else of.push(agent.id);
      }
    }
    return instances;
  }
}
