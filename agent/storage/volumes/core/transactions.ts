/**
 * Transactions that change the replicated state (the registers) of several volumes atomically, by two-phase
 * commit. As in Percolator (Peng and Dabek, 2010), the coordinator keeps no state. One compare-and-set on the
 * first volume's register commits, and any node that encounters an interrupted transaction finishes it.
 *
 * A register whose `joint` field is set is locked by a transaction. Until that has finished, nothing else
 * changes the register, and the volume's lease cannot be renewed through it.
 *
 * @module
 */
import { outcomeOf, type Register, type Transaction, type Update } from "./register.ts";

/** A compare-and-set operation on the replicated state (the register) of the volume `id`. */
export interface Change {
  id: string;
  update: Update;
}

/**
 * A generator that yields changes to the replicated state of several volumes. Its caller applies them
 * concurrently, and passes back the resulting states. If no majority responds, the caller abandons the
 * generator.
 */
export type Changes<T> = Generator<Change[], T, Register[]>;

/**
 * Result of a transaction. `done`: it has committed. `refused`: an update has rejected it. `undone`: another
 * node has aborted it, and it can be retried.
 */
export type TransactionOutcome = "done" | "refused" | "undone";

/**
 * Changes the replicated state (register) of one volume, after finishing any transaction that has locked it.
 * Returns the resulting state.
 */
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

/**
 * Applies updates to the replicated state of several volumes, either all or none. `stepId` must be unique.
 * Competing nodes should all list the same volume first.
 */
export function* changeInTransaction(
  changes: readonly Change[],
  stepId: string,
): Changes<TransactionOutcome> {
  const step = { id: stepId, volumes: changes.map(({ id }) => id) };
  // Lock the first volume's replicated state before the others. Competing transactions then conflict there
  // first. The first volume also records whether this transaction has committed, so a node that finds another
  // volume locked can abort the transaction there.
  const first = yield* lockAll(changes.slice(0, 1), step);
  if (typeof first === "string") return first;
  const others = yield* lockAll(changes.slice(1), step);
  if (typeof others === "string") return others;
  const priorLeaseMs = Math.max(...[...first, ...others].map(({ joint }) => outcomeOf(joint).priorLeaseMs));
  const [{ joint }] = yield [{
    id: step.volumes[0],
    update: ({ joint, ...current }) =>
      joint?.id === stepId && !joint.isDecided
        ? { ...current, joint: { ...joint, isDecided: true, next: { ...outcomeOf(joint), priorLeaseMs } } }
        : undefined,
  }];
  yield* endStep(step);
  return joint?.id === stepId ? "done" : "undone";
}

/**
 * Locks the replicated state (register) of each volume in a transaction, and returns the locked values. If
 * one cannot be locked, aborts the transaction and returns the transaction's outcome.
 */
function* lockAll(
  changes: readonly Change[],
  step: Pick<Transaction, "id" | "volumes">,
): Changes<Register[] | TransactionOutcome> {
  // Remember the version at which each volume's register (its replicated state) was locked, and never lock a
  // later version. Otherwise a retry after a lost response could lock a register again, although another node
  // has already aborted the transaction and is releasing its locks.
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
 * Recovers the outcome of a transaction across several volumes when most voters are lost, so that its
 * decision cannot be read directly. The first argument is the replicated state of a volume that the
 * transaction has locked. If one of the `known` states of other volumes proves that the transaction has
 * committed, returns the volume's state after the transaction.
 */
export function decidedValue({ joint }: Register, known: readonly Register[]): Register | undefined {
  if (joint === undefined) return undefined;
  const decided = known.flatMap((value) => decisionIn(value, joint.id) ?? []);
  if (decided.length === 0) return undefined;
  return { ...outcomeOf(joint), priorLeaseMs: Math.max(...decided.map(({ priorLeaseMs }) => priorLeaseMs)) };
}

/**
 * Returns a volume's replicated state as it is after the transaction `stepId`, if `value` shows that this
 * transaction has committed. Otherwise returns undefined.
 */
function decisionIn(value: Register, stepId: string): Register | undefined {
  if (value.joint?.id === stepId) return value.joint.isDecided ? value.joint.next : undefined;
  return value.stepId === stepId ? value : undefined;
}

/**
 * Completes a transaction on several volumes if it has committed, and aborts it otherwise. Updates the first
 * volume last, because that volume's replicated state records whether the transaction has committed.
 */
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
  // Make every volume in the transaction wait for the same time: the longest lease of any of their former
  // primaries. Until that lease ends, workloads that use these volumes may still run on a former primary.
  const { priorLeaseMs } = decision;
  const complete: Update = ({ joint }) =>
    joint?.id === stepId ? { ...outcomeOf(joint), priorLeaseMs } : undefined;
  yield others.map((id) => ({ id, update: complete }));
  yield [{ id: first, update: complete }];
}
