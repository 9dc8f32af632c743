import { MAX_BROADCASTS } from "../../gossip/memberlist/gossip.ts";
import { MAX_NODES } from "../../gossip/memberlist/merge_rules.ts";
import { MAX_INTENTS } from "../../gossip/serf/members.ts";
import { MemberStatus } from "../../gossip/serf/member.ts";
import { MAX_OPEN_QUERIES, MAX_UNANSWERED } from "../../gossip/serf/queries.ts";
import type { SerfCore } from "../../gossip/serf/serf_core.ts";
import type { SimNode, World } from "./world.ts";

/** A violated property; the message contains the node and time. */
export class Violation extends Error {
  override readonly name = "Violation";
}

/** Maximum number of timers of a node: periodic ones, and those of suspicions, pings and queries. */
const MAX_TIMERS = 20_000;
/** Limits of a node's data structures. */
const LIMITS: readonly [keyof SerfCore["sizes"], number][] = [
  ["nodes", MAX_NODES],
  ["members", MAX_NODES],
  ["broadcasts", MAX_BROADCASTS],
  ["intentQueue", 4_096],
  ["queryQueue", 4_096],
  ["eventQueue", 4_096],
  ["intents", MAX_INTENTS],
  ["pendingPings", 4_096],
  ["openStreams", 128],
  ["openQueries", MAX_OPEN_QUERIES],
  ["unansweredQueries", MAX_UNANSWERED],
  ["coordinates", MAX_NODES],
  ["rememberedPeers", 3 * 1_024],
  ["timers", MAX_TIMERS],
];
/** Time within which a running process must send a probe, milliseconds. */
const LIVENESS_MS = 60_000;

/** Checks the invariants of a simulated world. */
export class Checks {
  /** Number of times that a healthy node declared another healthy node failed. */
  falseDeaths = 0;
  readonly #world: World;
  readonly #delivered = new Map<string, Set<number>>();
  readonly #isHealthy: (node: SimNode) => boolean;
  /** Number of probes that each process has sent, and the time of the last increase. */
  readonly #probes = new Map<SerfCore, { probes: number; atMs: number }>();
  #calm = false;

  /**
   * `isHealthy` reports whether a node is running, reachable and not stalled, so that it must not be declared
   * failed.
   */
  constructor(world: World, isHealthy: (node: SimNode) => boolean) {
    this.#world = world;
    this.#isHealthy = isHealthy;
    const byName = new Map(world.nodes.map((node) => [node.name, node]));
    world.onEvent = (observer, event) => {
      if (event.kind === "member-failed") {
        for (const member of event.members) this.#failed(observer, byName.get(member.name)!);
      } else if (event.kind === "user") this.#once(observer, `event ${event.name}`);
      else if (event.kind === "query") this.#once(observer, `query ${event.name}`);
    };
  }

  /** In a calm period a false failure detection is a violation. */
  set calm(calm: boolean) {
    this.#calm = calm;
  }

  /** Returns the number of nodes that received `event NAME` or `query NAME`. */
  deliveries(what: string): number {
    return this.#delivered.get(what)?.size ?? 0;
  }

  /** Checks limits and liveness every `everyMs`. */
  watch(everyMs: number): void {
    const look = () => {
      this.bounded();
      this.#lively();
      this.#world.at(this.#world.nowMs + everyMs, look);
    };
    this.#world.at(this.#world.nowMs + everyMs, look);
  }

  #failed(observer: SimNode, subject: SimNode): void {
    if (!this.#isHealthy(subject) || !this.#isHealthy(observer)) return;
    this.falseDeaths++;
    if (this.#calm) this.#fail(`${observer.name} declared the healthy ${subject.name} dead`);
  }

  #once(observer: SimNode, what: string): void {
    let seen = this.#delivered.get(what);
    if (seen === undefined) this.#delivered.set(what, seen = new Set());
    if (seen.has(observer.index)) this.#fail(`${observer.name} got ${what} twice`);
    seen.add(observer.index);
  }

  /** Reports whether every running node sees exactly the running nodes as alive. */
  converged(): boolean {
    const up = this.#world.nodes.filter((node) => node.up);
    // Compares the counts first, because this is called often while many views are incomplete.
    if (up.some((node) => node.core.members.aliveCount !== up.length)) return false;
    const names = new Set(up.map((node) => node.name));
    for (const node of up) {
      let alive = 0;
      for (const member of node.core.members.values()) {
        if (member.status !== MemberStatus.alive) continue;
        if (!names.has(member.name)) return false;
        alive++;
      }
      if (alive !== up.length) return false;
    }
    return true;
  }

  /** Throws if a data structure exceeds its limit. */
  bounded(): void {
    for (const node of this.#world.nodes) {
      const { sizes } = node.core;
      for (const [name, limit] of LIMITS) {
        if (sizes[name] > limit) this.#fail(`${name} of ${node.name} is ${sizes[name]}, the limit ${limit}`);
      }
    }
  }

  /** Throws if a running process with known members has stopped probing. */
  #lively(): void {
    const { nowMs } = this.#world;
    for (const node of this.#world.nodes) {
      const { core } = node;
      const { probes } = core.memberlist.counters;
      const last = this.#probes.get(core);
      const idles = !node.up || nowMs < node.stalledUntilMs || core.members.aliveCount < 2;
      if (last === undefined || idles || probes > last.probes) {
        this.#probes.set(core, { probes, atMs: nowMs });
      } else if (nowMs - last.atMs > LIVENESS_MS) this.#fail(`${node.name} has stopped probing`);
    }
  }

  #fail(what: string): never {
    throw new Violation(`${what} (at ${Math.round(this.#world.nowMs)} ms)`);
  }
}
