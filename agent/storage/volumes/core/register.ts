/**
 * The register of a volume: a small replicated value that says which node (the holder) may mount the volume. Up to five nodes (the
 * voters, Paxos's acceptors) store it, and any node can change it by compare-and-set with a majority of them.
 *
 * Each value names the voters that choose its successor by single-decree Paxos (Lamport, "Paxos Made Simple", 2001). As in CASPaxos
 * (Rystsov, 2018) there is no leader and no log: each value is the whole state. The first value needs no vote, because only its
 * creator knows the new id.
 *
 * @module
 */
import { compareTexts } from "../../../../runtime/lib/text.ts";
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";

/**
 * Maximum number of rounds of an operation. Rounds fail while other nodes change the same register. The operation then gets
 * `unavailable`.
 */
export const MAX_ROUNDS = 16;

/** A Paxos acceptor, identified by its durable store of votes. */
export interface Voter {
  /** Random id of the store. A node that has lost its store returns with another id, and thus as another voter. */
  id: string;
  /** Node at which the store is reached. */
  nodeId: string;
}

/** A value of a volume's register. */
export interface Register {
  /** Id of the volume. A name that is removed and used again gets another id. */
  id: string;
  name: string;
  /** Time of the volume's creation, milliseconds since 1970. */
  createdAtMs: number;
  /** Number of forced reconfigurations, which replace lost voters without a majority. A later generation outranks all earlier values. */
  generation: number;
  /** Random tie-breaker between generations that were forced concurrently; empty for the first generation. */
  founder: string;
  /** Increases by one with each change of the register. */
  version: number;
  /** Voters that choose the next value. */
  voters: Voter[];
  /** Increases whenever another node or copy may get the volume. */
  epoch: number;
  /** Id of the only node that may mount the volume; empty if the volume was removed. */
  holder: string;
  /** Name that the holder had when it got the volume, for messages. */
  holderName: string;
  /** Id of the holder's copy. All other copies are outdated. Empty if the volume was removed or abandoned. */
  copyId: string;
  /** Time of the data to which the volume was rolled back, milliseconds since 1970. Zero if it was not, or an operator has acknowledged it. */
  restoredAtMs: number;
  /**
   * Backups in the interval (`replacedAfterMs`, `replacedUntilMs`] are of timelines that restores have discarded, except those in
   * `keptSpans`. Milliseconds since 1970; both zero if there was no restore.
   */
  replacedAfterMs: number;
  replacedUntilMs: number;
  /** Parts of that interval whose backups are ancestors of the current data, oldest first. */
  keptSpans: Span[];
  /** Whether the volume was ever taken from a node without its consent. Such a node can return at any time. */
  hasOldCopies: boolean;
  /** Duration of the holder's leases, milliseconds. Zero if it needs none; the volume then never fails over. */
  leaseMs: number;
  /** Duration of a former holder's lease that may still run, milliseconds. The holder clears it after it has waited that long. */
  priorLeaseMs: number;
  /** Id of the latest joint step that has taken effect; empty if there was none. */
  stepId: string;
  /** Step in progress that also changes other volumes; see `transactions.ts`. */
  joint?: Transaction;
  /** Absent for a volume that was never set to have copies. */
  mirroring?: Mirroring;
  /** Time at which `node lost` removed it for lack of a copy or backup, milliseconds since 1970. It only affects reports, so 0.4.0 may drop it. */
  discardedAtMs?: number;
}

/** The settings and copies of a volume that is mirrored, or was, or is about to be. */
export interface Mirroring {
  /** Number of copies that it should have; 1 without mirrors. */
  wanted: number;
  /** Whether it should be a disk image even without mirrors, so that it has snapshots. */
  snapshots?: boolean;
  /** Number of copies that a workload last requested; zero for none. A deploy overrides `volume set` only if it requests a different number. */
  requested: number;
  /** Number of copies that must have a write before it is confirmed; zero or absent if it was never set. Read it with `minCopiesOf`. */
  minCopies?: number;
  /** Like `requested`, for `minCopies`. */
  requestedMin?: number;
  /** Size that its file system should have. */
  sizeBytes: number;
  /** Size that it was given, or `NO_LIMIT`. Less than `sizeBytes` if it had grown before. Zero or absent for a plain directory. */
  limitBytes?: number;
  /** All copies; the holder's has the register's `copyId`. Empty while the data is a plain directory. */
  copies: MirrorCopy[];
  /** Mirrors of the image that a restore is preparing. They count for nothing until that replaces the `copies`. */
  staged?: MirrorCopy[];
  /** Whether it is unmounted, and the copies in sync are equal. Otherwise they can differ in writes that were never confirmed. */
  isClean: boolean;
  /** Copies that were made before this epoch may have confirmed writes that the volume lacks. */
  sinceEpoch: number;
  /** Time of the latest comparison, milliseconds since 1970, and the number of differing blocks that it could not repair. */
  comparedAtMs: number;
  differingBlocks: number;
  /** Whether its file system has little space or few inodes left. */
  isNearlyFull: boolean;
  /** Whether the holder has mounted the file system read-only, because it cannot be repaired unattended. */
  isDamaged: boolean;
  /** Ids of the copies, also of removed ones, that may differ from the holder's by damage; see agent/storage/mirrors/core/disputes.ts. */
  disputed?: string[];
  /** Whether the holder's file system has had an error, so that its next mount prefers the data of a mirror. */
  hasError?: boolean;
  /** Number of such errors since a routine comparison has found the copies equal. */
  errorCount?: number;
  /** Set from the time when mirrors are turned on until one of them is in sync. It only affects reports, so 0.4.0 may drop it. */
  awaitsFirstMirror?: boolean;
  /** Absent before the first mount. */
  lineage?: Lineage;
  /** Set on the first volume of a group from when it is passed on until its workloads run. */
  failedStart?: FailedStart;
}

/** The nodes that have held a volume, and could not start one of its workloads. */
export interface FailedStart {
  /** Key of the revision that serves, or the id of a workload of `spawn`. With another one, all nodes may try again. */
  revision: string;
  nodeIds: string[];
}

/** The mounts that have led to the present data of a mirrored volume. */
export interface Lineage {
  /** Nothing is known about the mounts of earlier epochs. */
  sinceEpoch: number;
  /** Id of the latest mount; empty after its clean end. */
  mountId: string;
  /** For each past mount, the last stamp that is part of the current data; the oldest first. */
  ends: Stamp[];
}

/** A node's copy of a mirrored volume. */
export interface MirrorCopy {
  id: string;
  nodeId: string;
  /** Name that the node had when it got the copy, for messages. */
  nodeName: string;
  /** Whether it has every confirmed write, so that it may take over. */
  isInSync: boolean;
}

/** The time interval (`afterMs`, `untilMs`], milliseconds since 1970. */
export interface Span {
  afterMs: number;
  untilMs: number;
}

/** A register's part in a step that changes several volumes. */
export interface Transaction {
  /** Random id of the step. */
  id: string;
  /** Ids of all volumes. The register of the first one decides. */
  volumes: string[];
  /** Whether the step takes effect. Only set in the register that decides. */
  isDecided: boolean;
  /** Value of this register afterwards. */
  next?: Register;
}

/** Number of a proposal. No two proposals have the same. */
export interface Ballot {
  round: number;
  /** Random id of the proposer's operation. */
  proposer: string;
}

/** What a voter stores about a register. It is also the answer to every request. */
export interface Vote {
  /** Latest value that the voter knows to be chosen. The other fields concern its successor. */
  chosen: Register;
  promised?: Ballot;
  accepted?: { ballot: Ballot; value: Register };
}

/** A request to a voter: with `ballot` to promise, with `ballot` and `value` to accept, with neither to report its vote. */
export interface VoteRequest {
  /** A chosen value. A voter that is behind catches up with it, so a new voter needs no other preparation. */
  base: Register;
  ballot?: Ballot;
  value?: Register;
}

/** Returns a voter's vote after a request; the same object if nothing changes. It must be on disk before it is sent. */
export function nextVote(stored: Vote | undefined, { base, ballot, value }: VoteRequest): Vote {
  const vote = stored === undefined || compareValues(base, stored.chosen) > 0 ? { chosen: base } : stored;
  if (ballot === undefined || compareValues(base, vote.chosen) < 0) return vote;
  if (vote.promised !== undefined && compareBallots(ballot, vote.promised) < 0) return vote;
  return { ...vote, promised: ballot, ...(value !== undefined && { accepted: { ballot, value } }) };
}

/**
 * Merges the votes of other voters into this voter's own. It replays their requests as if those had arrived late, which Paxos allows
 * at any time. A voter thus regains lost state that any of the others has, and breaks no promise.
 */
export function recoveredVote(own: Vote, others: readonly Vote[]): Vote {
  // Promises come last, because they would refuse values that were accepted before them.
  const requests: VoteRequest[] = [
    ...others.map(({ chosen, accepted }) => ({ base: chosen, ...accepted })),
    ...others.map(({ chosen, promised }) => ({ base: chosen, ballot: promised })),
  ];
  return requests.reduce(nextVote, own);
}

/** Orders chosen values of one register, the oldest first. */
export function compareValues(a: Register, b: Register): number {
  return a.generation - b.generation || compareTexts(a.founder, b.founder) || a.version - b.version;
}

/** Orders ballots, the lowest first. */
function compareBallots(a: Ballot, b: Ballot): number {
  return a.round - b.round || compareTexts(a.proposer, b.proposer);
}

/** Returns the smallest number of a value's voters that is more than half of them. */
export function majorityOf({ voters }: Pick<Register, "voters">): number {
  return Math.floor(voters.length / 2) + 1;
}

/**
 * Forces a reconfiguration to a single voter, without a vote. The result outranks whatever the former voters choose, so this is only
 * safe after an operator has declared them lost. A locked value stays locked.
 */
export function nextGeneration(
  value: Register,
  { voter, founder }: { voter: Voter; founder: string },
): Register {
  const { generation, version, joint } = value;
  const begun = { generation: generation + 1, founder, voters: [voter], hasOldCopies: true };
  return {
    ...value,
    ...begun,
    version: version + 1,
    ...(joint && { joint: { ...joint, next: { ...joint.next!, ...begun } } }),
  };
}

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

/** Reports whether a majority of a register's voters is on nodes for which `isLive` holds. */
export function hasLiveMajority(value: Register, isLive: (nodeId: string) => boolean): boolean {
  return value.voters.filter(({ nodeId }) => isLive(nodeId)).length >= majorityOf(value);
}
