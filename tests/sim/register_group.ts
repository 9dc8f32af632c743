/**
 * The registers of one group, changed by several nodes at once with the joint steps of `agent/storage/volumes/core/`. Each register is an
 * atomic value here, which `register_scenario.ts` shows for the real ones. A node can crash after any compare-and-set, a lost answer
 * makes it apply an update twice, and a proposal of a crashed node can still be chosen until another one is.
 *
 * @module
 */
import assert from "node:assert/strict";
import {
  endWait,
  firstValue,
  handOver,
  nextCopy,
  takeBack,
  takeOver,
} from "../../agent/storage/volumes/core/epochs.ts";
import {
  type Change,
  changeAlone,
  changeInTransaction,
  type Changes,
} from "../../agent/storage/volumes/core/transactions.ts";
import { confirmedStamps } from "../../agent/storage/volumes/core/lease.ts";
import type { Register } from "../../agent/storage/volumes/core/register.ts";
import { type Random, seededRandom } from "../../gossip/random.ts";

/** Deliberate bugs, each of which a run must detect. */
export const GROUP_CANARIES = [
  "separate-steps",
  "lock-ignored",
  "lease-despite-lock",
  "own-lease-awaited",
  "locked-twice",
] as const;

export type GroupCanary = typeof GROUP_CANARIES[number];

const TURNS = 3_000;
const LEASES_MS = [25_000, 120_000];

/** What has happened in a run. */
export interface GroupReport {
  /** Number of times that the group got other copies. */
  handovers: number;
  crashes: number;
}

/** Runs operations and crashes on a group of two to five volumes. Throws if a property is violated. */
export function runGroupScenario({ seed, canary }: { seed: number; canary?: GroupCanary }): GroupReport {
  return new GroupScenario(seededRandom(seed), { volumes: 2 + seed % 4, canary }).run();
}

class GroupScenario {
  readonly #random: Random;
  readonly #canary: GroupCanary | undefined;
  readonly #registers = new Map<string, Register>();
  /** Proposals of crashed nodes, by volume. */
  readonly #late = new Map<string, Register>();
  readonly #report = { handovers: 0, crashes: 0 };
  /** The copies that may serve, which all have this id, and the longest lease that they have had with it last. */
  #served = { copyId: "0", leaseMs: LEASES_MS[0] };
  #ids = 0;

  constructor(random: Random, { volumes, canary }: { volumes: number; canary?: GroupCanary }) {
    this.#random = random;
    this.#canary = canary;
    for (let i = 0; i < volumes; i++) {
      const volume = {
        id: `v${i}`,
        name: `v${i}`,
        createdAtMs: 0,
        holder: "n0",
        holderName: "",
        copyId: "0",
      };
      this.#registers.set(volume.id, { ...firstValue(volume, []), leaseMs: LEASES_MS[0] });
    }
  }

  run(): GroupReport {
    const random = this.#random;
    const running = new Map<Changes<unknown>, { changes: Change[]; values: Map<Change, Register> }>();
    const advance = (operation: Changes<unknown>, values: Register[] = []) => {
      const step = operation.next(values);
      if (step.done) running.delete(operation);
      else running.set(operation, { changes: step.value, values: new Map() });
    };
    for (let turn = 0; turn < TURNS; turn++) {
      if (running.size === 0 || (running.size < 3 && random.int(12) === 0)) advance(this.#operation());
      const [operation, { changes, values }] = this.#pick([...running]);
      const open = changes.filter((each) => !values.has(each)), change = this.#pick(open);
      const outcome = random.int(40);
      if (outcome === 0) {
        running.delete(operation);
        this.#report.crashes++;
        for (const { id, update } of open) {
          const next = update(this.#registers.get(id)!);
          if (next !== undefined) this.#late.set(id, next);
        }
      } else if (outcome < 4) this.#apply(change);
      else values.set(change, this.#apply(change));
      if (values.size === changes.length) advance(operation, changes.map((each) => values.get(each)!));
    }
    // Any node that reads the registers heals them.
    for (const id of this.#registers.keys()) {
      const read = changeAlone({ id, update: (current) => current });
      for (advance(read); running.has(read);) {
        advance(
          read,
          running.get(read)!.changes.map((each) => this.#apply(each)),
        );
      }
    }
    for (const { id, joint } of this.#registers.values()) assert(joint === undefined, `${id} stays locked`);
    return this.#report;
  }

  /** Returns a takeover or a move of the group, or a change of one of its volumes. Each is prepared for the present values. */
  #operation(): Changes<unknown> {
    const known = [...this.#registers.values()];
    const to = { holder: `n${this.#random.int(4)}`, holderName: "", copyId: String(++this.#ids) };
    const one = this.#pick(known);
    const leaseMs = this.#pick(LEASES_MS);
    const together = (updateOf: (value: Register) => Change["update"]) =>
      this.#together(known.map((value) => ({ id: value.id, update: updateOf(value) })));
    return this.#pick([
      () => together((value) => takeOver(value, { ...to, restoredAtMs: 1 })),
      () =>
        together((value) => (current) => {
          // The holder has released the volumes, so nobody waits.
          const next = handOver(nextCopy(value, to.copyId), { from: value.holder, to })(current);
          return next && { ...next, restoredAtMs: 0 };
        }),
      () => this.#alone({ id: one.id, update: takeBack(one) }),
      () => this.#alone({ id: one.id, update: endWait(one) }),
      () =>
        this.#alone({
          id: one.id,
          update: (current) => current.holder === one.holder ? { ...current, leaseMs } : undefined,
        }),
    ])();
  }

  *#together(changes: Change[]): Changes<unknown> {
    if (this.#canary === "separate-steps") {
      for (const change of changes) yield [change];
      return;
    }
    // Nodes with different revisions of an application may not agree on the first volume.
    return yield* changeInTransaction(
      this.#random.int(4) === 0 ? changes.toReversed() : changes,
      String(++this.#ids),
    );
  }

  *#alone(change: Change): Changes<unknown> {
    if (this.#canary !== "lock-ignored") return yield* changeAlone(change);
    return yield [{ id: change.id, update: ({ joint: _, ...current }) => change.update(current) }];
  }

  #apply({ id, update }: Change): Register {
    const late = this.#late.get(id);
    if (late !== undefined && this.#random.int(2) === 0) this.#set(late);
    const next = update(this.#registers.get(id)!);
    if (next !== undefined) this.#set(next);
    return this.#registers.get(id)!;
  }

  #set(value: Register): void {
    const before = this.#registers.get(value.id)!;
    const waitsAlone = this.#canary === "own-lease-awaited" && before.copyId !== value.copyId;
    const { priorLeaseMs } = waitsAlone ? before.joint!.next! : value;
    const version = this.#canary === "locked-twice" ? 1 : before.version + 1;
    this.#registers.set(value.id, { ...value, priorLeaseMs, version });
    this.#late.delete(value.id);
    this.#check(this.#registers.get(value.id)!, before);
  }

  /** All volumes for which a node can get a lease must have copies of one moment on one node. */
  #check(changed: Register, before: Register): void {
    const all = [...this.#registers.values()];
    const usable = all.filter((chosen) =>
      this.#canary === "lease-despite-lock" || confirmedStamps([{ chosen }], chosen.holder).length > 0
    );
    const copies = new Set(usable.map(({ holder, copyId }) => `${copyId} on ${holder}`));
    assert(copies.size <= 1, `the group has the copies ${[...copies].join(" and ")}`);
    if (changed.copyId === before.copyId) return;
    if (changed.copyId !== this.#served.copyId) {
      this.#served = { copyId: changed.copyId, leaseMs: Math.max(...all.map(({ leaseMs }) => leaseMs)) };
      this.#report.handovers++;
    }
    const hasWaited = changed.restoredAtMs === 0 || changed.priorLeaseMs >= this.#served.leaseMs;
    assert(hasWaited, `${changed.id} can be used while another volume of the group is leased`);
  }

  #pick<T>(items: readonly T[]): T {
    return items[this.#random.int(items.length)];
  }
}
