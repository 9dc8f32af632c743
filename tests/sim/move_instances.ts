import assert from "node:assert/strict";
import { DUPLICATE_HOLD_MS, END_AGAIN_MS } from "../../agent/cluster/state/core/limits.ts";
import {
  awaitRoute,
  Departures,
  type Dialogue,
  GOSSIP_MARGIN_MS,
  type Presence,
  type RouteAnswer,
} from "../../agent/scheduling/placement/core/eviction.ts";
import { MoveWorld, type Task } from "./move_world.ts";

/** Deliberate bugs. */
export type InstanceCanary =
  | "fixed-wait"
  | "last-known-state"
  | "no-mark"
  | "mark-stays"
  | "endless-patience";

const NODES = [0, 1, 2, 3, 4];
/** The last node runs the Go original, and gossip reaches it within the margin. */
const [SOURCE, TARGET, , BYSTANDER, ORIGINAL] = NODES;

/** A move without volumes. The cores decide when an instance ends; the coordinator and gossip are models. */
export class InstanceMove {
  readonly #world: MoveWorld;
  readonly #canary: InstanceCanary | undefined;
  /** Each node's view of the instances on source and target. Its own is the truth. */
  readonly #views = NODES.map(() =>
    (["serving", "absent"] as Presence[]).map((presence) => ({ presence, version: 0 }))
  );
  readonly #departures: Departures[] = [];

  constructor(seed: number, canary?: InstanceCanary) {
    this.#canary = canary;
    this.#world = new MoveWorld(seed, { size: NODES.length, boot: (node) => this.#boot(node) });
  }

  /** Returns whether the workload has moved. Throws at a violation. */
  run(): boolean {
    const world = this.#world, coordinator = world.random.int(3);
    if (world.chance(0.1)) world.crash(BYSTANDER, Infinity);
    world.spawn(coordinator, this.#coordinate(coordinator));
    const serving = () => [SOURCE, TARGET].filter((node) => this.#instance(node) === "serving");
    world.run(() => {
      const left = serving();
      assert(left.length > 0, "no instance is left");
      if (world.troubled.has(SOURCE) || world.troubled.has(TARGET) || world.troubled.has(coordinator)) return;
      for (const node of NODES) {
        const hasRoute = left.some((each) => this.#views[node][each].presence === "serving");
        assert(hasRoute || world.troubled.has(node), "a reachable node routes only to a removed instance");
      }
    });
    assert(serving().length === 1, "two instances stay");
    return serving()[0] === TARGET;
  }

  #boot(node: number): void {
    this.#departures[node] = new Departures(() => this.#instance(node));
    if (node === SOURCE) this.#world.spawn(node, this.#watchDuplicates());
  }

  *#coordinate(self: number): Task {
    const world = this.#world;
    const isPlaced = yield* world.call([self, TARGET], () => {
      this.#publish(TARGET, "idle");
      world.after(
        world.random.int(2_000),
        () => this.#instance(TARGET) === "idle" && this.#publish(TARGET, "serving"),
      );
      return true;
    });
    if (!isPlaced) return;
    const evict = (node: number) => world.call([self, node], () => world.spawn(node, this.#evict(node)));
    // A cancellation, or a verdict by an outdated view, can come at any time.
    if (world.chance(0.5)) {
      yield world.random.int(15_000);
      return yield* evict(TARGET);
    }
    while (this.#views[self][TARGET].presence !== "serving") yield 500;
    yield* this.#awaitRoutes(self);
    yield* evict(SOURCE);
  }

  *#watchDuplicates(): Task {
    while (this.#instance(SOURCE) !== "absent") {
      const isDuplicate = this.#views[SOURCE][TARGET].presence === "serving";
      yield DUPLICATE_HOLD_MS;
      if (!isDuplicate) continue;
      yield* this.#awaitRoutes(SOURCE);
      yield* this.#evict(SOURCE);
      yield END_AGAIN_MS;
    }
  }

  *#awaitRoutes(self: number): Task {
    if (this.#canary === "fixed-wait") return yield 2_000;
    const pending = new Set(NODES);
    for (const node of NODES) this.#world.spawn(self, this.#awaitRoute([self, node], pending));
    while (pending.size > 0) yield 500;
  }

  *#awaitRoute([self, node]: [number, number], pending: Set<number>): Task {
    if (node === ORIGINAL) {
      yield GOSSIP_MARGIN_MS;
      return void pending.delete(node);
    }
    const world = this.#world, isEndless = this.#canary === "endless-patience";
    const handle = (): RouteAnswer | undefined => {
      if (!world.reaches(node, TARGET)) return undefined;
      this.#views[node][TARGET] = this.#views[TARGET][TARGET];
      return "applied";
    };
    yield* this.#converse(awaitRoute(isEndless ? Infinity : world.nowMs), function* () {
      return (yield* world.call([self, node], handle)) ?? (isEndless ? "silent" : world.noAnswer(self, node));
    });
    pending.delete(node);
  }

  *#evict(self: number): Task {
    const world = this.#world, canary = this.#canary, other = 1 - self, view = this.#views[self];
    const depart = () =>
      this.#departures[self].depart("web", { nowMs: world.nowMs, stop: () => this.#publish(self, "absent") });
    const handle = () =>
      canary === "no-mark" ? this.#instance(other) : this.#departures[other].presenceOf("web");
    if (canary === "mark-stays") depart().next();
    yield* this.#converse(depart(), function* () {
      return (yield* world.call([self, other], handle)) ??
        (canary === "last-known-state" ? view[other].presence : world.noAnswer(self, other));
    });
  }

  *#converse<Answer>(dialogue: Dialogue<Answer, unknown>, ask: () => Task<NoInfer<Answer>>): Task {
    for (let step = dialogue.next(); !step.done;) {
      const answer = step.value === "ask" ? yield* ask() : void (yield step.value.pauseMs);
      step = dialogue.next({ answer, nowMs: this.#world.nowMs });
    }
  }

  #instance(node: number): Presence {
    return this.#views[node][node].presence;
  }

  #publish(owner: number, presence: Presence): void {
    const world = this.#world, state = { presence, version: this.#views[owner][owner].version + 1 };
    this.#views[owner][owner] = state;
    this.#views.forEach((view, node) => {
      const deliver = () => {
        if (view[owner].version >= state.version) return;
        if (world.reaches(owner, node)) view[owner] = state;
        else world.after(5_000, deliver);
      };
      world.after(
        world.random.int(node === ORIGINAL || world.chance(0.7) ? GOSSIP_MARGIN_MS : 10_000),
        deliver,
      );
    });
  }
}
