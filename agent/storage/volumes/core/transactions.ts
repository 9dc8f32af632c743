/**
 * Steps that change the registers of several volumes atomically, by two-phase commit. As in Percolator (Peng and Dabek, 2010), the
 * coordinator keeps no state: one compare-and-set on the first register decides, and any node that meets an interrupted step ends it.
 *
 * A value with a `joint` step is locked. It confirms no lease, and nothing else changes it before the step has ended.
 *
 * @module
 */
import type { Register, Transaction, Update } from "./register.ts";

/** A compare-and-set on the register of the volume `id`. */
export interface Change {
  id: string;
  update: Update;
}

/**
 * Asks the driver for changes of different registers, which it makes concurrently, and continues with their values afterwards. The driver
 * abandons it without a majority.
 */
export type Changes<T> = Generator<Change[], T, Register[]>;

/** Result of a joint step: it has taken effect, an update has refused it, or another node has undone it, and it can be tried again. */
export type TransactionOutcome = "done" | "refused" | "undone";

/** Changes one register, after any joint step on it has ended. Returns the value afterwards. */
export function* changeAlone({ id, update }: Change): Changes<Register> {
  for (;;) {
    const [value] = yield [{
      id,
      update: (current) => current.joint === undefined ? update(current) : undefined,
    }];
    if (value.joint === undefined) return value;
    yield* endStep(value.joint);
  }
}

/** Applies all updates or none. `stepId` must be unique. The first change should be the same for all nodes that compete. */
export function* changeInTransaction(
  changes: readonly Change[],
  stepId: string,
): Changes<TransactionOutcome> {
  const step = { id: stepId, volumes: changes.map(({ id }) => id) };
  // Competitors meet at the first register, and whoever finds another one locked can undo the step there.
  const first = yield* lockAll(changes.slice(0, 1), step);
  if (typeof first === "string") return first;
  const others = yield* lockAll(changes.slice(1), step);
  if (typeof others === "string") return others;
  const priorLeaseMs = Math.max(...[...first, ...others].map(({ joint }) => joint!.next!.priorLeaseMs));
  const [{ joint }] = yield [{
    id: step.volumes[0],
    update: ({ joint, ...current }) =>
      joint?.id === stepId && !joint.isDecided
        ? { ...current, joint: { ...joint, isDecided: true, next: { ...joint.next!, priorLeaseMs } } }
        : undefined,
  }];
  yield* endStep(step);
  return joint?.id === stepId ? "done" : "undone";
}

/** Locks registers for a step, and returns their values. If one cannot be locked, ends the step and returns its outcome. */
function* lockAll(
  changes: readonly Change[],
  step: Pick<Transaction, "id" | "volumes">,
): Changes<Register[] | TransactionOutcome> {
  // Lock at most one version. If a retry after a lost response locked it again, the node that had aborted the step would still
  // unlock the other registers.
  const versions = new Map<string, number>();
  const locks = changes.map(({ id, update }): Change => ({
    id,
    update(current) {
      const isFree = current.joint === undefined && (versions.get(id) ?? current.version) === current.version;
      const next = isFree ? update(current) : undefined;
      if (next !== undefined) versions.set(id, current.version);
      return next && { ...current, joint: { ...step, isDecided: false, next: { ...next, stepId: step.id } } };
    },
  }));
  const locked: Register[] = [];
  for (let value of yield locks) {
    const lock = locks[locked.length];
    while (value.joint !== undefined && value.joint.id !== step.id) {
      yield* endStep(value.joint);
      [value] = yield [lock];
    }
    if (value.joint === undefined) {
      yield* endStep(step);
      return versions.has(lock.id) ? "undone" : "refused";
    }
    locked.push(value);
  }
  return locked;
}

/**
 * Returns the value of a locked register after its joint step, if one of the `known` registers of that step proves that it has
 * committed. Used when most voters are lost, so that the deciding register cannot be read.
 */
export function decidedValue({ joint }: Register, known: readonly Register[]): Register | undefined {
  if (joint === undefined) return undefined;
  const decided = known.flatMap((value) => decisionIn(value, joint.id) ?? []);
  if (decided.length === 0) return undefined;
  return { ...joint.next!, priorLeaseMs: Math.max(...decided.map(({ priorLeaseMs }) => priorLeaseMs)) };
}

/** Returns a register's value after the step `stepId`; undefined unless `value` proves that the step has committed. */
function decisionIn(value: Register, stepId: string): Register | undefined {
  if (value.joint?.id === stepId) return value.joint.isDecided ? value.joint.next : undefined;
  return value.stepId === stepId ? value : undefined;
}

/** Completes a step if it is decided, and undoes it otherwise. The first register is completed last, because it has the decision. */
function* endStep(
  { id: stepId, volumes: [first, ...others] }: Pick<Transaction, "id" | "volumes">,
): Changes<void> {
  const undo: Update = ({ joint, ...current }) =>
    joint?.id === stepId && !joint.isDecided ? current : undefined;
  const [deciding] = yield [{ id: first, update: undo }];
  const decision = decisionIn(deciding, stepId);
  if (decision === undefined) {
    yield others.map((id) => ({ id, update: undo }));
    return;
  }
  // The new holder waits for the longest lease on each volume, because until then a part of the group can run on the old one.
  const { priorLeaseMs } = decision;
  const complete: Update = ({ joint }) => joint?.id === stepId ? { ...joint.next!, priorLeaseMs } : undefined;
  yield others.map((id) => ({ id, update: complete }));
  yield [{ id: first, update: complete }];
}
