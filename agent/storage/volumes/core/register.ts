/**
 * The register of a volume: a small replicated value that says which node (the primary, stored as `holder`)
 * may mount the volume. Up to five nodes store it (the voters, which Paxos calls acceptors). Any node can
 * change it by compare-and-set with a majority of them.
 *
 * Each value names the voters that choose its successor by single-decree Paxos (Lamport, "Paxos Made Simple",
 * 2001). As in CASPaxos (Rystsov, 2018), there is no leader and no log: each value is the whole state. The
 * first value needs no vote, because only its creator knows the new id.
 *
 * @module
 */
import assert from "node:assert/strict";
import { compareTexts } from "../../../../runtime/lib/text.ts";
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";

/**
 * Maximum number of Paxos rounds in one operation, after which it fails with `unavailable`. Rounds fail while
 * other nodes are changing the state of the same volume.
 */
export const MAX_ROUNDS = 16;

/** A Paxos acceptor, identified by its durable store of votes. */
export interface Voter {
  /**
   * Random id of the vote store. A node that has lost its store comes back with a different id, and thus as a
   * different voter.
   */
  id: string;
  /** Id of the node that this voter runs on. */
  nodeId: string;
}

/**
 * The replicated state of a volume, on which a majority of its voters agrees: its primary node, its copies
 * and its epoch.
 */
export interface Register {
  /** Id of the volume. If a volume is removed and its name is reused, the new volume gets a different id. */
  id: string;
  name: string;
  /** Time of the volume's creation, in milliseconds since 1970. */
  createdAtMs: number;
  /**
   * Number of times that a volume's lost voters were replaced by force, without a majority. A state of the
   * volume with a higher generation outranks all states with a lower one.
   */
  generation: number;
  /**
   * Random tie-breaker for the case that two nodes replace a volume's lost voters at the same time, which
   * gives both results the same `generation`. Empty if the voters were never replaced by force.
   */
  founder: string;
  /** Increases by one with each change of this register, the volume's replicated state. */
  version: number;
  /** The nodes that vote on the next change of the volume's replicated state. */
  voters: Voter[];
  /** A fencing token that increases whenever the volume may pass to another node or copy. */
  epoch: number;
  /** Id of the primary, the only node that may mount the volume. Empty if the volume was removed. */
  holder: string;
  /** Name of the primary node at the time when it took over the volume. Used only in messages. */
  holderName: string;
  /**
   * Id of the primary's copy. All other copies are outdated, apart from its mirrors. Empty if the volume was
   * removed or abandoned.
   */
  copyId: string;
  /**
   * Time of the data to which the volume was rolled back, in milliseconds since 1970. Zero if it was not
   * rolled back, or if an operator has acknowledged the restore.
   */
  restoredAtMs: number;
  /**
   * Start of the time range (`replacedAfterMs`, `replacedUntilMs`] whose changes to the volume were rolled
   * back by restores. Backups from this range contain discarded data, except for those in `keptSpans`. Both
   * times are in milliseconds since 1970, and zero if there was no restore.
   */
  replacedAfterMs: number;
  replacedUntilMs: number;
  /**
   * Periods whose backups are still valid ancestors of the volume's current data, oldest first. They lie
   * between `replacedAfterMs` and `replacedUntilMs`, the range in which restores have otherwise discarded the
   * data.
   */
  keptSpans: Span[];
  /**
   * Whether the volume was ever taken from a node without that node's consent. Such a node can come back with
   * its old copy at any time.
   */
  hasOldCopies: boolean;
  /**
   * Duration of the primary's leases, in milliseconds. Zero if the primary needs no lease, in which case the
   * volume never fails over.
   */
  leaseMs: number;
  /**
   * Duration of a former primary's lease on the volume that may still be valid, in milliseconds. The new
   * primary clears this field after waiting that long.
   */
  priorLeaseMs: number;
  /**
   * Id of the latest committed transaction that has changed this volume's state together with others. Empty
   * if there was none.
   */
  stepId: string;
  /**
   * The transaction in progress that changes this volume's state together with that of other volumes. See
   * `transactions.ts`.
   */
  joint?: Transaction;
  /** The volume's mirror settings and copies. Absent if it was never configured to have copies. */
  mirroring?: Mirroring;
  /**
   * When `node lost` removed the volume for lack of a copy or backup, in milliseconds since 1970. Absent once an
   * operator has acknowledged the loss; see discarded_volumes.ts. Releases up to 0.5.0 do not wait for that.
   */
  discardedAtMs?: number;
  /**
   * When `volume remove --lost` removed the volume because its data was missing, in milliseconds since 1970.
   * This only affects reports, so version 0.5.0 may drop it.
   */
  givenUpAtMs?: number;
}

/** The settings that are in force for a volume. They outlast its copies: backups store them, and restores bring them back. */
export interface VolumeSettings {
  /** Number of copies that the volume should have, including a spare. 1 means no mirrors. */
  wanted: number;
  /**
   * The number of copies that the owner chose, if the owner set no minimum. `wanted` and `minCopies` are then
   * defaults, which the cluster adapts to its nodes. Read it with the functions of spare.ts. If a node that
   * runs version 0.5.0 drops this field, `wanted` and `minCopies` stay in force as if the owner had set them.
   */
  defaultsFor?: number;
  /** Whether the volume should be a disk image even without mirrors, so that it supports snapshots. */
  snapshots?: boolean;
  /**
   * Number of copies that a workload last requested, or 0 if none did. A deploy overrides `volume set` only
   * if it requests a different number.
   */
  requested: number;
  /**
   * Number of copies that must have a write before it is acknowledged. Zero or absent if it was never set.
   * Read it with `minCopiesOf`.
   */
  minCopies?: number;
  /**
   * The `minCopies` that a workload last requested. If an operator has changed `minCopies` with `volume set`,
   * a deployment overrides that only if it requests a different number than this one.
   */
  requestedMin?: number;
  /** The size that the volume's file system should have, in bytes. */
  sizeBytes: number;
  /**
   * The volume's configured size in bytes, or `NO_LIMIT` if none is configured. It can be less than
   * `sizeBytes`, if the volume was already larger when the size was set. Zero or absent if the volume is a
   * plain directory.
   */
  limitBytes?: number;
}

/** The settings and copies of a volume that is, was, or is about to be mirrored. */
export interface Mirroring extends VolumeSettings {
  /**
   * All copies of the volume. The primary's copy is the one whose id is the volume's `copyId`. Empty while
   * the data is a plain directory.
   */
  copies: MirrorCopy[];
  /**
   * Mirrors that a running restore has created for the restored disk image. They have no effect until the
   * restore commits and they replace `copies`.
   */
  staged?: MirrorCopy[];
  /**
   * Whether the volume is unmounted and its in-sync copies are identical. Otherwise they can differ in writes
   * that were never acknowledged.
   */
  isClean: boolean;
  /**
   * The volume's epoch at its latest forced takeover or restore. A copy from an earlier epoch may contain
   * acknowledged writes that the current data lacks.
   */
  sinceEpoch: number;
  /**
   * Time of the latest comparison of the copies, in milliseconds since 1970. `differingBlocks` counts the
   * differences that it could not repair.
   */
  comparedAtMs: number;
  differingBlocks: number;
  /** Whether the volume's file system is low on space or inodes. */
  isNearlyFull: boolean;
  /**
   * Set from when the volume has filled a mirror's disk until all mirrors have room again. Meanwhile, its workloads
   * are restarted to give space back once deleted files take this many bytes.
   */
  trimAtBytes?: number;
  /**
   * Whether the primary has mounted the file system read-only, because it cannot be repaired automatically.
   */
  isDamaged: boolean;
  /**
   * Ids of the copies, including removed ones, that may differ from the primary's copy because of damage. See
   * agent/storage/mirrors/core/disputes.ts.
   */
  disputed?: string[];
  /**
   * Whether the primary's file system has had an error, so that the next mount prefers the data of a mirror.
   */
  hasError?: boolean;
  /**
   * Number of errors in the volume's file system since a routine comparison last found the volume's copies
   * equal.
   */
  errorCount?: number;
  /**
   * True from the moment that mirroring is turned on for the volume until the first mirror is in sync. It
   * only affects status reports, so it does no harm if a node that runs version 0.4.0 drops this field.
   */
  awaitsFirstMirror?: boolean;
  /** The history of the volume's mounts. Absent before the first mount. */
  lineage?: Lineage;
  /**
   * The nodes that took over this volume and then could not start its workloads. Cleared once the workloads
   * run. If several volumes fail over together, this is set only on the first of them.
   */
  failedStart?: FailedStart;
}

/** The nodes that were the primary of a volume and could not start one of its workloads. */
export interface FailedStart {
  /**
   * The version of the workload that failed to start: the key of the application's serving revision, or the
   * id of a standalone workload. When this changes, the failure is forgotten, and the nodes in `nodeIds` may
   * try again.
   */
  revision: string;
  nodeIds: string[];
}

/** The history of the mounts of a mirrored volume that have led to its current data. */
export interface Lineage {
  /** The volume's epoch at which this history of its mounts begins. Nothing is known about earlier mounts. */
  sinceEpoch: number;
  /** Id of the volume's latest mount. Empty after a clean unmount. */
  mountId: string;
  /**
   * For each earlier mount of the volume, oldest first, the version stamp (epoch and write counter) up to
   * which that mount's writes are part of the current data.
   */
  ends: Stamp[];
}

/** A node's copy of a mirrored volume. */
export interface MirrorCopy {
  id: string;
  nodeId: string;
  /** Name that the node had when it got the copy, for messages. */
  nodeName: string;
  /** Whether the copy has every acknowledged write, so that it may take over. */
  isInSync: boolean;
  /** Whether the copy delays the writes or, if it is not in sync, was dropped for that and waits for its resync. Only for reports. */
  isSlow?: boolean;
}

/** The time interval (`afterMs`, `untilMs`], in milliseconds since 1970. */
export interface Span {
  afterMs: number;
  untilMs: number;
}

/**
 * A transaction that changes several volumes at once, as it is recorded in the replicated state (register) of
 * each of them.
 */
export interface Transaction {
  /** Random id of the transaction. */
  id: string;
  /**
   * Ids of all volumes in the transaction. The replicated state of the first volume records whether the
   * transaction has committed.
   */
  volumes: string[];
  /**
   * Whether the transaction has committed. This is set only in the replicated state of the first volume in
   * `volumes`.
   */
  isDecided: boolean;
  /** The state that this volume gets if the transaction commits. */
  next?: Register;
}

/** Returns the state that a locked volume gets. `isRegister` rejects a stored or received lock without one. */
export function outcomeOf(joint: Transaction | undefined): Register {
  assert(joint?.next, "a locked register has the state that its transaction gives it");
  return joint.next;
}

/** The number of a Paxos proposal. No two proposals have the same ballot. */
export interface Ballot {
  round: number;
  /** Random id of the operation that makes the proposal. It distinguishes ballots with the same `round`. */
  proposer: string;
}

/**
 * What a node stores as a voter (a Paxos acceptor) on a volume's replicated state. The voter also sends this
 * object as its response to every Paxos request.
 */
export interface Vote {
  /**
   * The latest state of the volume that this voter knows a majority to have chosen. The other fields are
   * about the Paxos round for the next state.
   */
  chosen: Register;
  promised?: Ballot;
  accepted?: { ballot: Ballot; value: Register };
}

/**
 * A Paxos request to a voter. With only `ballot`, it asks for a promise. With `ballot` and `value`, it asks
 * the voter to accept the value. With neither, the voter only reports its vote.
 */
export interface VoteRequest {
  /**
   * A state of the volume that a majority has already agreed on. A voter with an older state, or none, adopts
   * it. This is how a new voter gets its initial state.
   */
  base: Register;
  ballot?: Ballot;
  value?: Register;
}

/**
 * Applies a Paxos request to a voter's stored vote, and returns the new vote, or the same object if nothing
 * changes. The caller must write the vote to disk before responding with it.
 */
export function nextVote(stored: Vote | undefined, { base, ballot, value }: VoteRequest): Vote {
  const vote = stored === undefined || compareValues(base, stored.chosen) > 0 ? { chosen: base } : stored;
  if (ballot === undefined || compareValues(base, vote.chosen) < 0) return vote;
  if (vote.promised !== undefined && compareBallots(ballot, vote.promised) < 0) return vote;
  return { ...vote, promised: ballot, ...(value !== undefined && { accepted: { ballot, value } }) };
}

/**
 * Merges other nodes' Paxos votes on a volume's state into this node's own vote. It replays the requests
 * behind those votes as if they had arrived late, which Paxos allows at any time. This node thus regains any
 * lost state that another node has, without breaking a promise.
 */
export function recoveredVote(own: Vote, others: readonly Vote[]): Vote {
  // Replay the Paxos promises after the accepted values. In the other order, a promise would make this voter
  // reject a value that was accepted before that promise was made.
  const requests: VoteRequest[] = [
    ...others.map(({ chosen, accepted }) => ({ base: chosen, ...accepted })),
    ...others.map(({ chosen, promised }) => ({ base: chosen, ballot: promised })),
  ];
  return requests.reduce(nextVote, own);
}

/** Compares two versions of a volume's replicated state, for sorting the oldest first. */
export function compareValues(a: Register, b: Register): number {
  return a.generation - b.generation || compareTexts(a.founder, b.founder) || a.version - b.version;
}

/** Orders ballots, the lowest first. */
function compareBallots(a: Ballot, b: Ballot): number {
  return a.round - b.round || compareTexts(a.proposer, b.proposer);
}

/** Returns how many of the nodes that vote on a volume's state form a majority. */
export function majorityOf({ voters }: Pick<Register, "voters">): number {
  return Math.floor(voters.length / 2) + 1;
}

/**
 * Returns a volume's replicated state with `voter` as the only node that votes on it. The former voters are
 * not asked, and the result overrides anything that they decide. This is therefore safe only after an
 * operator has declared them lost. A lock by a transaction is preserved.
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
    ...(joint && { joint: { ...joint, next: { ...outcomeOf(joint), ...begun } } }),
  };
}

/**
 * Yielded by a Paxos operation to make its caller send a request to all voters of `request.base`. The caller
 * resumes the operation with their answers, one per voter.
 */
export interface Poll {
  request: VoteRequest;
  /**
   * Number of Paxos rounds that were lost to other proposers. Before sending the request, the caller waits
   * for a random time that grows with this number.
   */
  conflicts: number;
  /**
   * Returns whether the Paxos votes received so far are enough for a decision, so that the caller need not
   * wait for the remaining voters.
   */
  isEnough(votes: readonly Vote[]): boolean;
}

/** Result of reading or changing a volume's replicated state (its register). */
export interface Outcome {
  /** The latest state of the volume that a majority is known to have accepted. */
  value: Register;
  /**
   * Whether a majority confirmed `value` as current at some moment during the operation. If not, the outcome
   * is unknown: a change that the operation proposed may still take effect later.
   */
  isCurrent: boolean;
}

/**
 * A read or change of a volume's replicated state (its register), as a state machine that yields requests to
 * the voting nodes.
 */
export type Operation = Generator<Poll, Outcome, readonly Vote[]>;

/**
 * Returns the next value of a volume's replicated state, or undefined to leave the state unchanged. If the
 * responses to a proposal were lost, the function can be called again with its own result.
 */
export type Update = (current: Register) => Register | undefined;

/**
 * Reads a register, the replicated state of a volume, from its voters. Writes nothing, unless it finds an
 * interrupted change, which it completes. `proposer` must be unique.
 */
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

/**
 * Compare-and-set on a volume's replicated state (its register): replaces the current value by the result of
 * `update`. `proposer` must be unique.
 */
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
      // Paxos requires proposing the latest value that any of these voters has accepted, because it may
      // already be chosen.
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

/**
 * Sends a request to the nodes that vote on a volume's replicated state. Returns all answers, the answers
 * that agree with the request, and the newest reported state if it is newer than the one on which the request
 * is based.
 */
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

/**
 * Reports whether a majority of the nodes that vote on a volume's replicated state is live, according to
 * `isLive`.
 */
export function hasLiveMajority(value: Register, isLive: (nodeId: string) => boolean): boolean {
  return value.voters.filter(({ nodeId }) => isLive(nodeId)).length >= majorityOf(value);
}
