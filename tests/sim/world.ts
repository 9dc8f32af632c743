import { AliveCache } from "../../gossip/codec/alive_cache.ts";
import { encodeTags, type Tags } from "../../gossip/codec/tags.ts";
import { Endpoint } from "../../gossip/endpoint.ts";
import { type MemberlistConfig, type Profile, PROFILES } from "../../gossip/memberlist/config.ts";
import { DEFAULT_EAGER } from "../../gossip/memberlist/config.ts";
import type { Effect } from "../../gossip/memberlist/context.ts";
import { type Random, seededRandom } from "../../gossip/random.ts";
import { CommonEvents } from "./common_events.ts";
import { DEFAULT_SERF_CONFIG, type SerfConfig } from "../../gossip/serf/config.ts";
import type { SerfEvent } from "../../gossip/serf/events.ts";
import type { Address } from "../../gossip/serf/rejoin.ts";
import { SerfCore } from "../../gossip/serf/serf_core.ts";
import { type Timer, TimerHeap } from "../../gossip/timers.ts";
import { CALM, type LinkConditions, Network } from "./network.ts";
import { SimNode } from "./node.ts";
import { SimStreams } from "./streams.ts";

export { SimNode };

const PORT = 7946;
const META = encodeTags(new Map());
const VSN = new Uint8Array([1, 5, 2, 2, 5, 4]);
/** Slots of the shared cache of alive messages; more than there are nodes, so that few share a slot. */
const CLAIM_SLOTS = 32_768;
/** Maximum rounds of effects after one input; more of them indicate an endless loop. */
const MAX_ROUNDS = 1_000;

export interface WorldOptions {
  seed: number;
  nodes: number;
  profile: Profile;
  eager: boolean;
  conditions?: LinkConditions;
  serf?: Partial<SerfConfig>;
  /** Returns a node's tags; none by default. */
  tags?: (name: string) => Tags;
  /**
   * Whether each core has its own copy of equal data. The simulation is the same, but slower, and needs more
   * memory.
   */
  isApart?: boolean;
  /** Modifies each core before its start, to inject a bug. */
  tamper?: (core: SerfCore) => void;
}

/**
 * Thousands of production cores on one virtual clock. This folder's README describes how to add cores on top
 * of gossip.
 */
export class World {
  nowMs = 0;
  readonly random: Random;
  readonly network: Network;
  readonly nodes: SimNode[] = [];
  readonly #timers = new TimerHeap();
  readonly #byAddress = new Map<number, SimNode>();
  readonly #options: WorldOptions;
  /** Cache of alive messages, shared by all cores. */
  readonly #aliveCache = new AliveCache({ slots: CLAIM_SLOTS });
  readonly #events = new CommonEvents();
  readonly #streams: SimStreams;
  #everyone: Address[] | undefined;
  #addresses = 0;
  /** Called for each event of each node. */
  onEvent: (node: SimNode, event: SerfEvent) => void = () => {};

  constructor(options: WorldOptions) {
    this.#options = options;
    this.random = seededRandom(options.seed);
    this.network = new Network(this.random, options.conditions ?? CALM);
    this.#streams = new SimStreams({
      network: this.network,
      timers: this.#timers,
      nowMs: () => this.nowMs,
      input: (node, core, input) => this.#input(node, core, input),
    });
    for (let i = 0; i < options.nodes; i++) {
      const endpoint = this.#newEndpoint();
      const node = new SimNode(i, endpoint, this.#newCore(`node-${i}`, endpoint));
      this.nodes.push(node);
      this.#byAddress.set(key(endpoint), node);
    }
  }

  #newEndpoint(): Endpoint {
    const i = ++this.#addresses;
    return new Endpoint(new Uint8Array([10, (i >> 16) & 255, (i >> 8) & 255, i & 255]), PORT);
  }

  #newCore(name: string, advertise: Endpoint): SerfCore {
    const { profile, eager, tags } = this.#options;
    const config: MemberlistConfig = {
      ...PROFILES[profile],
      name,
      meta: tags ? encodeTags(tags(name)) : META,
      vsn: VSN,
      udpBufferBytes: 1400,
      eager: eager ? DEFAULT_EAGER : undefined,
      deadNodeReclaimMs: 0,
      verifyMoves: true,
      lastCall: true,
    };
    const random = seededRandom(this.random.int(0x7fff_ffff));
    const serf = { ...DEFAULT_SERF_CONFIG, ...this.#options.serf };
    const common = this.#options.isApart ? {} : { aliveCache: this.#aliveCache, events: this.#events };
    const core = new SerfCore({ serf, memberlist: config, advertise, random, ...common });
    this.#options.tamper?.(core);
    return core;
  }

  /** Starts all nodes with complete member lists. */
  startKnown(): void {
    const all = this.nodes.map(({ core }) =>
      this.#aliveCache.of({ ...core.memberlist.self.toAlive(), incarnation: 1 })
    );
    for (const node of this.nodes) {
      this.start(node);
      this.run(node, () => node.core.memberlist.preload(this.nowMs, all));
    }
  }

  start(node: SimNode): void {
    node.up = true;
    node.disturbedMs = this.nowMs;
    this.run(node, () => node.core.start(this.nowMs));
  }

  /** Kills a process without a leave message. */
  kill(node: SimNode): void {
    node.up = false;
    if (node.wake) node.wake.cancel();
    node.wake = undefined;
    node.wakeMs = Infinity;
  }

  /** Restarts a process with the same name, at the same address or, with `moved`, at another one. */
  restart(node: SimNode, options: { moved?: boolean } = {}): void {
    const { name } = node;
    if (options.moved) {
      this.#byAddress.delete(key(node.endpoint));
      node.endpoint = this.#newEndpoint();
      this.#byAddress.set(key(node.endpoint), node);
    }
    node.core = this.#newCore(name, node.endpoint);
    this.start(node);
  }

  join(node: SimNode, through: SimNode): void {
    this.run(node, () => node.core.join(this.nowMs, through.endpoint, { ignoreOld: true }, () => {}));
  }

  /** Makes a node rejoin all others, as after a restart with a snapshot. */
  rejoin(node: SimNode): void {
    this.#everyone ??= this.nodes.map(({ name, endpoint }) => ({ name, endpoint }));
    const former = this.#everyone.filter(({ name }) => name !== node.name);
    this.run(node, () => node.core.rejoin(this.nowMs, former));
  }

  /** Schedules an action of the scenario. */
  at(atMs: number, run: () => void): Timer {
    return this.#timers.set(atMs, run);
  }

  /** Advances the clock to `untilMs`. */
  advance(untilMs: number): void {
    for (;;) {
      const next = this.#timers.nextMs;
      if (next === undefined || next > untilMs) break;
      this.nowMs = Math.max(this.nowMs, next);
      this.#timers.run(next);
    }
    this.nowMs = untilMs;
  }

  /** Advances the clock in steps until `check` holds. Returns the elapsed time; undefined after `limitMs`. */
  advanceUntil(check: () => boolean, options: { stepMs: number; limitMs: number }): number | undefined {
    const startMs = this.nowMs;
    while (this.nowMs - startMs < options.limitMs) {
      if (check()) return this.nowMs - startMs;
      this.advance(this.nowMs + options.stepMs);
    }
    return check() ? this.nowMs - startMs : undefined;
  }

  /** Passes an input to a node and performs its effects. */
  run(node: SimNode, input: () => void): void {
    input();
    const { memberlist } = node.core;
    for (let rounds = 0;; rounds++) {
      const effects = memberlist.takeEffects();
      const events = node.core.takeEvents();
      if (effects.length === 0 && events.length === 0) break;
      if (rounds > MAX_ROUNDS) throw new Error(`${node.name} keeps itself busy at ${this.nowMs} ms`);
      for (const effect of effects) this.#perform(node, effect);
      for (const event of events) this.onEvent(node, event);
    }
    this.#armWake(node);
  }

  #armWake(node: SimNode): void {
    if (!node.up) return;
    const next = node.core.memberlist.nextWakeMs();
    if (next === undefined || next >= node.wakeMs) return;
    if (node.wake) node.wake.cancel();
    node.wakeMs = next;
    node.wake = this.#timers.set(Math.max(next, node.stalledUntilMs), () => this.#wake(node));
  }

  #wake(node: SimNode): void {
    node.wake = undefined;
    node.wakeMs = Infinity;
    if (!node.up) return;
    if (this.nowMs < node.stalledUntilMs) {
      node.wakeMs = 0;
      node.wake = this.#timers.set(node.stalledUntilMs, () => this.#wake(node));
      return;
    }
    this.run(node, () => node.core.memberlist.tick(this.nowMs));
  }

  /** Passes an input to a node's core now, or once the process resumes. */
  #input(node: SimNode, core: SerfCore, input: () => void): void {
    if (!node.up || node.core !== core) return;
    if (this.nowMs < node.stalledUntilMs) {
      this.#timers.set(node.stalledUntilMs, () => this.#input(node, core, input));
      return;
    }
    this.run(node, input);
  }

  #perform(from: SimNode, effect: Effect): void {
    switch (effect.kind) {
      case "packet": {
        const to = this.#byAddress.get(key(effect.to));
        if (to === undefined) return;
        const { packet } = effect;
        for (const delayMs of this.network.packet(from.index, to.index, packet.length)) {
          const source = from.endpoint;
          this.#timers.set(this.nowMs + delayMs, () => {
            const { core } = to;
            this.#input(to, core, () => core.memberlist.receivePacket(this.nowMs, source, packet));
          });
        }
        return;
      }
      case "dial":
        return this.#streams.dial(from, this.#byAddress.get(key(effect.to)), effect);
      case "answer":
        return this.#streams.answer(from, effect);
    }
  }
}

function key(endpoint: Endpoint): number {
  const { addr } = endpoint;
  const at = addr.length - 4;
  return addr[at] * 0x100_0000 + (addr[at + 1] << 16) + (addr[at + 2] << 8) + addr[at + 3];
}
