import {
  type Ballot,
  compareBallots,
  compareValues,
  majorityOf,
  type Register,
  type Vote,
  type VoteRequest,
} from "./register.ts";

/** Maximum number of rounds of an operation. Rounds fail while other nodes change the same register. */
export const MAX_ROUNDS = 16;

/** Asks the driver to send a request to all voters of `request.base`, and to continue with their answers, one per voter. */
export interface Poll {
  request: VoteRequest;
  /** Number of rounds that were lost to other proposers. The driver waits for a random time that grows with it. */
  conflicts: number;
  /** Reports whether the driver can continue without the remaining answers. */
  isEnough(votes: readonly Vote[]): boolean;
}

/** Result of an operation on a register. */
export interface Outcome {
  /** Latest value that is known to be chosen. */
  value: Register;
  /**
   * Whether `value` was the current one at some moment of the operation. If not, no majority has answered, and a value that the
   * operation has proposed may still be chosen later.
   */
  isCurrent: boolean;
}

/** An operation on a register, as a state machine. */
export type Operation = Generator<Poll, Outcome, readonly Vote[]>;

/**
 * Returns the successor of the current value, or undefined to leave it. It can be called again with its own result, if the answers to
 * a proposal were lost.
 */
export type Update = (current: Register) => Register | undefined;

/** Reads a register. Writes nothing, unless it finds an interrupted change, which it completes. `proposer` must be unique. */
export function* readRegister(known: Register, proposer: string): Operation {
  let base = known;
  for (let round = 0; round < MAX_ROUNDS; round++) {
    const isSettled = (vote: Vote) => vote.accepted === undefined;
    const { newer, agreed, answered } = yield* poll({ base }, { agrees: isSettled, conflicts: 0 });
    if (newer !== undefined) base = newer;
    else if (agreed.length >= majorityOf(base)) return { value: base, isCurrent: true };
    else if (answered.length < majorityOf(base)) break;
    else return yield* changeRegister(base, { proposer, update: () => undefined });
  }
  return { value: base, isCurrent: false };
}

/** Compare-and-set: replaces the current value of a register by the result of `update`. `proposer` must be unique. */
export function* changeRegister(
  known: Register,
  { proposer, update }: { proposer: string; update: Update },
): Operation {
  let base = known;
  let highest = 0;
  let conflicts = 0;
  for (let round = 0; round < MAX_ROUNDS; round++) {
    const ballot = { round: highest + 1, proposer };
    const isOurs = (other: Ballot | undefined) => other !== undefined && compareBallots(other, ballot) === 0;
    let result = yield* poll({ base, ballot }, { agrees: ({ promised }) => isOurs(promised), conflicts });
    if (result.newer === undefined && result.agreed.length >= majorityOf(base)) {
      // A value that any of these voters has accepted may be chosen already.
      const [earlier] = result.agreed.flatMap(({ accepted }) => accepted ?? [])
        .sort((a, b) => compareBallots(b.ballot, a.ballot));
      const next = earlier?.value ?? update(base);
      if (next === undefined) return { value: base, isCurrent: true };
      const value = { ...next, version: base.version + 1 };
      const agrees = ({ accepted }: Vote) => isOurs(accepted?.ballot);
      result = yield* poll({ base, ballot, value }, { agrees, conflicts: 0 });
      if (result.agreed.length >= majorityOf(base)) {
        if (earlier === undefined) return { value, isCurrent: true };
        result.newer ??= value;
      }
    }
    highest = Math.max(ballot.round, ...result.answered.map(({ promised }) => promised?.round ?? 0));
    if (result.newer !== undefined) base = result.newer;
    else if (result.answered.length < majorityOf(base)) break;
    else conflicts++;
  }
  return { value: base, isCurrent: false };
}

/** Sends a request. Returns all answers, those that agree, and the latest value that is newer than the request's base. */
function* poll(
  request: VoteRequest,
  { agrees, conflicts }: { agrees: (vote: Vote) => boolean; conflicts: number },
): Generator<
  Poll,
  { answered: readonly Vote[]; agreed: Vote[]; newer: Register | undefined },
  readonly Vote[]
> {
  const { base } = request;
  const count = (answered: readonly Vote[]) => ({
    answered,
    agreed: answered.filter((vote) => compareValues(vote.chosen, base) === 0 && agrees(vote)),
    newer: answered.map(({ chosen }) => chosen).filter((value) => compareValues(value, base) > 0)
      .sort(compareValues).at(-1),
  });
  const isEnough = (votes: readonly Vote[]) => {
    const { agreed, newer } = count(votes);
    return newer !== undefined || agreed.length >= majorityOf(base);
  };
  return count(yield { request, conflicts, isEnough });
}
