import assert from "node:assert/strict";
import { nextRescue, type Rescue, type Stranding } from "../../agent/scheduling/moves/core/stranded.ts";
import {
  addCopy,
  beginMirroring,
  endMount,
  giveBack,
  keepInSync,
  markInSync,
  promote,
  promoteUnchanged,
} from "../../agent/storage/mirrors/core/steps.ts";
import { firstValue } from "../../agent/storage/volumes/core/epochs.ts";
import { isInSyncOn } from "../../agent/storage/volumes/core/mirroring.ts";
import type { Register, Update } from "../../agent/storage/volumes/core/register.ts";
import { MoveWorld, type Task } from "./move_world.ts";

/** Deliberate bugs. */
export type VolumeCanary =
  | "removed-with-volume"
  | "late-promotion"
  | "never-taken-back"
  | "resumed-without-register";

const [SOURCE, TARGET, VOTERS] = [0, 1, 2];
const HOLD_MS = 30_000;
const primary = (node: number) => ({ holder: `${node}`, copyId: `${node}` });

/**
 * A move of a mirrored volume whose workload only the source knows. The register's steps and the rescue are the product's. The voters are
 * one node, and a mount fences the other copy at once: `register_scenario.ts` and `mirror_scenario.ts` simulate those parts.
 */
export class VolumeMove {
  readonly #world: MoveWorld;
  readonly #canary: VolumeCanary | undefined;
  #register = firstValue({ id: "pg", name: "pg", createdAtMs: 0, holderName: "", ...primary(SOURCE) }, []);
  #source: "running" | "held" | "removed" = "running";
  #target: Stranding["successor"] = "none";
  /** Nodes whose mount confirms writes. */
  #mounts = new Set([SOURCE]);
  /** In the memory of the source's and the target's agent. */
  #holdUntilMs = 0;
  #isReceiving = false;
  /** Whether the target can create the container. */
  readonly #canStart: boolean;

  constructor(seed: number, canary?: VolumeCanary) {
    this.#canary = canary;
    this.#world = new MoveWorld(seed, { size: 3, boot: (node) => this.#boot(node) });
    this.#canStart = this.#world.chance(0.8);
    this.#apply(beginMirroring(primary(SOURCE), 0));
    this.#apply(addCopy(this.#register, { id: `${TARGET}`, nodeId: `${TARGET}`, nodeName: "" }));
    this.#apply(markInSync(primary(SOURCE), `${TARGET}`));
  }

  /** Returns whether the workload has moved. Throws at a violation. */
  run(): boolean {
    const writers = () =>
      [...this.#mounts].filter((node) =>
        node === SOURCE ? this.#source === "running" : this.#target !== "none"
      );
    this.#world.spawn(TARGET, this.#receive());
    this.#world.run(() => {
      assert(writers().length <= 1, "two instances write");
      assert(this.#source !== "removed" || this.#target !== "none", "no instance is left");
    });
    assert(`${writers()}` === this.#register.holder, "it does not run where its volume is");
    assert(this.#source === "removed" || this.#target === "none", "two instances stay");
    return this.#source === "removed";
  }

  #boot(node: number): void {
    if (node === SOURCE) {
      this.#holdUntilMs = 0;
      this.#world.spawn(node, this.#superviseSource());
    } else if (node === TARGET) {
      this.#isReceiving = false;
      this.#world.spawn(node, this.#superviseTarget());
    }
  }

  *#receive(): Task {
    const world = this.#world, nodes = { from: `${TARGET}`, to: `${SOURCE}` };
    this.#isReceiving = true;
    // The coordinator can crash, and its client or a hand-over can give up.
    if ((yield* this.#switchOver()) && this.#canStart && world.chance(0.7)) {
      this.#target = "starting";
      yield world.random.int(3_000);
      this.#target = world.chance(0.7) ? "started" : "none";
    }
    if (this.#target === "none") {
      this.#mounts.delete(TARGET);
      if (world.chance(0.7)) yield* this.#change(TARGET, endMount(primary(TARGET), undefined));
      yield* this.#change(TARGET, giveBack(nodes));
      yield* world.call([TARGET, SOURCE], () => this.#holdUntilMs = 0);
    }
    this.#isReceiving = false;
  }

  *#switchOver(): Task<boolean> {
    const world = this.#world;
    const isReleased = yield* world.call([TARGET, SOURCE], () => {
      [this.#source, this.#holdUntilMs] = ["held", world.nowMs + HOLD_MS];
      this.#mounts.delete(SOURCE);
      return this.#apply(endMount(primary(SOURCE), undefined));
    });
    const known = isReleased && (yield* this.#change(TARGET));
    if (!known || !(yield* world.call([TARGET, SOURCE], () => world.nowMs < this.#holdUntilMs))) return false;
    // The agent stalls.
    if (world.chance(0.1)) yield world.random.int(2 * HOLD_MS);
    const to = `${TARGET}`;
    yield* this.#change(
      TARGET,
      this.#canary === "late-promotion" ? promote({ from: known.holder, to }) : promoteUnchanged(known, to),
    );
    return yield* this.#mount(TARGET);
  }

  *#superviseTarget(): Task {
    for (;;) {
      yield 5_000;
      const known = this.#isReceiving ? undefined : yield* this.#change(TARGET);
      if (known?.holder === `${SOURCE}`) this.#target = "none";
      else if (known && this.#target === "starting" && (yield* this.#mount(TARGET))) this.#target = "started";
    }
  }

  *#superviseSource(): Task {
    const world = this.#world;
    for (let sinceMs = world.nowMs; this.#source !== "removed";) {
      yield 3_000;
      const before = this.#source,
        known = world.nowMs < this.#holdUntilMs ? undefined : yield* this.#change(SOURCE);
      if (known === undefined || before !== this.#source) sinceMs = world.nowMs;
      else if (this.#canary === "resumed-without-register") {
        this.#source = "running";
        this.#mounts.add(SOURCE);
      } else if (known.holder === `${SOURCE}`) {
        if (this.#source === "held" && (yield* this.#mount(SOURCE))) this.#source = "running";
      } else if (this.#source === "running" || this.#canary === "removed-with-volume") {
        this.#source = "removed";
      } else {
        const successor = yield* world.call([SOURCE, TARGET], () => this.#target);
        if (successor === "starting") sinceMs = world.nowMs;
        yield* this.#rescue(
          known,
          nextRescue({
            holder: successor ? "answers" : world.noAnswer(SOURCE, TARGET),
            successor: successor ?? "none",
            group: "none",
            canTakeBack: isInSyncOn(known, `${SOURCE}`) && this.#canary !== "never-taken-back",
            strandedMs: world.nowMs - sinceMs,
          }),
        );
      }
    }
  }

  *#rescue(known: Register, step: Rescue): Task {
    if (step === "remove") this.#source = "removed";
    if (step === "take-back") yield* this.#change(SOURCE, promoteUnchanged(known, `${SOURCE}`));
    if (step !== "start-on-holder") return;
    yield* this.#world.call([SOURCE, TARGET], () => {
      if (this.#canStart && !this.#isReceiving && this.#target === "none") this.#target = "starting";
    });
  }

  *#mount(node: number): Task<boolean> {
    return (yield* this.#world.call([node, VOTERS], () => {
      const isHolder = this.#apply(keepInSync(primary(node), [`${1 - node}`])).holder === `${node}`;
      if (isHolder) this.#mounts = new Set([node]);
      return isHolder;
    })) === true;
  }

  #change(node: number, update: Update = () => undefined): Task<Register | undefined> {
    return this.#world.call([node, VOTERS], () => this.#apply(update));
  }

  #apply(update: Update): Register {
    return this.#register = { ...this.#register, ...update(this.#register) };
  }
}
