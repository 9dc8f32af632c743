import { createHash } from "node:crypto";
import type { ServiceImpl } from "@connectrpc/connect";
import { RegisterService } from "../../../proto/gen/hypercore/v1/register_pb.ts";
import { AbortScope, allDone, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { callerOf, type PeerNetwork } from "../../cluster/peer/mod.ts";
import {
  type Change,
  changeAlone,
  changeInTransaction,
  type Changes,
  decidedValue,
} from "./core/transactions.ts";
import { confirmedStamps } from "./core/lease.ts";
import {
  changeRegister,
  compareValues,
  majorityOf,
  nextGeneration,
  type Operation,
  type Outcome,
  type Poll,
  readRegister,
  type Register,
  type Update,
  type Vote,
  type Voter,
  type VoteRequest,
} from "./core/register.ts";
import { isRegister, plain, type VolumeRecords } from "./volume_records.ts";
import { VoteRecovery } from "./vote_recovery.ts";
import { randomId, type VoteStore } from "./vote_store.ts";

/** Timeout of a voter's response, in milliseconds. */
const ANSWER_MS = 4_000;
/**
 * Timeout of the calls with which a restarted node asks others for the votes on volumes that it may have
 * lost, in milliseconds. It is half the normal timeout, because another node may be waiting for this node's
 * vote meanwhile.
 */
const RECOVERY_MS = ANSWER_MS / 2;
/**
 * Maximum random delay before the next Paxos round, in milliseconds. It is multiplied by the number of rounds
 * that were already lost to another proposer.
 */
const CONFLICT_MS = 50;
/**
 * How long to wait for the remaining votes on a volume's state if a majority has responded but not agreed, in
 * milliseconds. It is short, so that a dead node does not delay the next attempt.
 */
const STRAGGLER_MS = 100;
/**
 * Maximum number of attempts at a transaction that other nodes keep aborting. It then fails with
 * `unavailable`.
 */
export const MAX_TRANSACTION_ATTEMPTS = 8;
const DIGEST_BYTES = 16;

export interface RegistersOptions {
  nodeId: string;
  votes: VoteStore;
  records: VolumeRecords;
  network: Pick<PeerNetwork, "client">;
  /** Reports whether gossip lists as alive a node that votes on the state of volumes. */
  isAlive: (voter: Voter) => boolean;
  /**
   * Returns whether a volume has backups. If so, its record is kept after its removal, because the record
   * holds the name of those backups.
   */
  hasBackups: (id: string) => boolean;
  log: Log;
}

/**
 * Reads and changes the replicated state of volumes (their registers) by asking the nodes that vote on it.
 * Also answers such requests from other nodes.
 */
export class Registers {
  readonly records: VolumeRecords;
  readonly votes: VoteStore;
  readonly recovery: VoteRecovery;
  /**
   * This node's identity as a voter, one of the nodes that must agree on changes of a volume's replicated
   * state.
   */
  readonly voter: Voter;
  readonly #options: RegistersOptions;
  /**
   * The latest response of each node that was asked to confirm this node's leases on its volumes, by node id.
   */
  readonly #stamps = new Map<string, { digest: Uint8Array; stamps: ReadonlySet<string> }>();

  constructor(options: RegistersOptions) {
    this.#options = options;
    this.records = options.records;
    this.votes = options.votes;
    this.voter = { id: options.votes.id, nodeId: options.nodeId };
    const ask = (voter: Voter, base: Register) => this.#ask(voter, { base, isRecovery: true });
    this.recovery = new VoteRecovery({ votes: options.votes, isAlive: options.isAlive, ask });
  }

  /**
   * Handles a Paxos request about a volume's replicated state, as one of its voters. If this node may have
   * lost earlier votes, first recovers them from the other voters. Throws the errors of {@linkcode
   * VoteRecovery.recover}.
   */
  async vote(request: VoteRequest): Promise<Vote> {
    await this.recovery.recover(request.base);
    return await this.votes.vote(request);
  }

  /** Returns the service through which other nodes ask for this node's votes on the state of volumes. */
  service(): ServiceImpl<typeof RegisterService> {
    const requireSelf = (voterId: string) => {
      if (voterId !== this.voter.id) {
        const reason = "the request is for another voter id; this node may have been reinstalled";
        throw cannot("vote", "not-found", reason);
      }
    };
    return {
      renew: async ({ voterId, digest: known }, context) => {
        requireSelf(voterId);
        const stamps = await this.#stampsFor(callerOf(context).nodeId);
        const digest = createHash("sha256").update(stamps.join()).digest().subarray(0, DIGEST_BYTES);
        return digest.equals(known) ? {} : { digest, stamps };
      },
      vote: async (request) => {
        const { voterId, base, ballot, value, isRecovery } = plain(request);
        requireSelf(voterId);
        if (!isRegister(base) || (value !== undefined && !(isRegister(value) && value.id === base.id))) {
          throw cannot("vote", "invalid", "the value is malformed");
        }
        const { chosen, promised, accepted } = isRecovery
          ? this.votes.peek(base)
          : await this.vote({ base, ballot, value });
        return { chosen, promised, accepted };
      },
    };
  }

  /**
   * Asks one of the nodes that vote on volumes (a voter) to confirm this node's leases on its volumes. For
   * each confirmed volume, returns a string that identifies the volume's current replicated state. Returns
   * undefined if the voter does not respond.
   */
  async confirmed({ id: voterId, nodeId }: Voter): Promise<ReadonlySet<string> | undefined> {
    const { network, log } = this.#options;
    const known = this.#stamps.get(nodeId);
    try {
      if (voterId === this.voter.id) return new Set(await this.#stampsFor(this.voter.nodeId));
      const { digest, stamps } = await network.client(RegisterService, nodeId)
        .renew({ voterId, digest: known?.digest }, { timeoutMs: ANSWER_MS });
      if (digest.length === 0) return known?.stamps;
      this.#stamps.set(nodeId, { digest, stamps: new Set(stamps) });
      return new Set(stamps);
    } catch (error) {
      log.debug("a node that tracks a volume's owner does not respond", { nodeId, reason: reasonOf(error) });
      return undefined;
    }
  }

  /** Stores and publishes the initial replicated state (register) of a new volume. */
  async create(value: Register): Promise<void> {
    await Promise.all([this.votes.learn(value), this.records.publish(value)]);
  }

  /**
   * Asks a volume's voters for its current replicated state, and finishes any transaction that has locked it.
   * Without a majority, returns the latest state that the responding voters know.
   */
  async read(known: Register): Promise<Outcome> {
    const outcome = await this.peek(known);
    if (!outcome.isCurrent || outcome.value.joint === undefined) return outcome;
    return await this.#changeIfPossible(outcome.value, () => undefined);
  }

  /**
   * Reads a volume's replicated state from the nodes that vote on it. Unlike {@linkcode read}, does not
   * finish a pending transaction on several volumes, so the returned state may still be locked by that
   * transaction.
   */
  async peek(known: Register): Promise<Outcome> {
    const outcome = await this.#run(readRegister(known, randomId()));
    if (compareValues(outcome.value, known) > 0) await this.votes.learn(outcome.value);
    return outcome;
  }

  /**
   * Applies `update` to a volume's replicated state, and returns the state afterwards. Throws `unavailable`
   * if no majority of the voting nodes responds; the update may then still take effect later.
   */
  change(known: Register, update: Update): Promise<Register> {
    return this.#drive(changeAlone({ id: known.id, update }), [known]);
  }

  /**
   * Updates the replicated state of several volumes atomically: all of them, or none if an update returns
   * undefined. Updates may be retried, so each must return undefined when it is given its own result. Read
   * the outcome from {@linkcode records}. Throws like {@linkcode change}; the transaction may then still
   * commit.
   */
  async changeAll(changes: readonly { known: Register; update: Update }[]): Promise<void> {
    if (changes.length === 0) return;
    if (changes.length === 1) return void await this.change(changes[0].known, changes[0].update);
    const ordered = changes.map(({ known: { id }, update }) => ({ id, update })).sort((a, b) =>
      compareTexts(a.id, b.id)
    );
    const known = changes.map((each) => each.known);
    for (let attempt = 1; attempt <= MAX_TRANSACTION_ATTEMPTS; attempt++) {
      if (attempt > 1) await sleep(Math.random() * backoffMs(attempt - 1, { firstMs: CONFLICT_MS }));
      if (await this.#drive(changeInTransaction(ordered, randomId()), known) !== "undone") return;
    }
    const reason = "other nodes keep changing the volumes that are used with it; try again";
    throw cannot(`agree on the state of volume "${known[0].name}"`, "unavailable", reason);
  }

  /**
   * Changes a volume's replicated state like {@linkcode change}. If no majority responds, replaces the voters
   * by force and applies the update anyway. Use this only for an operator's decision.
   *
   * If a transaction has locked the volume's state, only the voters are replaced and the update is not
   * applied, because the transaction must end in the same way for all its volumes.
   */
  async force(known: Register, update: Update): Promise<Register> {
    const { value, isCurrent } = await this.#changeIfPossible(known, update);
    if (isCurrent) return value;
    const next = value.joint === undefined ? update(value) : await this.#withoutVoters(value);
    if (next === undefined) return value;
    const first = nextGeneration(next, { voter: this.voter, founder: randomId() });
    this.#options.log.warn("most nodes that track a volume's owner are lost; forcing a new quorum", {
      volume: value.name,
    });
    await this.votes.vote({ base: first });
    await this.#announce(first, value.voters);
    return first;
  }

  /** Brings the record of a volume up to date, or removes it once nothing of the volume is left. Never throws. */
  async publish(id: string): Promise<void> {
    const { records, hasBackups, log } = this.#options;
    const value = records.get(id);
    if (value === undefined) return;
    const isNeeded = value.holder !== "" || value.hasOldCopies || value.givenUpAtMs !== undefined ||
      hasBackups(id);
    await (isNeeded ? records.publish(value) : records.withdraw(id)).catch(
      onFailure(log).error("cannot announce a volume's state to the cluster", { volume: value.name }),
    );
  }

  /**
   * Answers a request of the node `primary` to renew the leases on its volumes. Returns one string for each
   * volume of which this node confirms that `primary` is still the primary.
   */
  async #stampsFor(primary: string): Promise<string[]> {
    const leased = this.votes.list().map(({ chosen }) => chosen).filter((value) =>
      value.holder === primary && value.leaseMs > 0
    );
    await Promise.all(leased.map((value) => this.recovery.recover(value)));
    return confirmedStamps(leased.map((value) => this.votes.peek(value)), primary);
  }

  /**
   * Recovers the state of a volume that is locked by a transaction, after a majority of the nodes that vote
   * on the volume was lost. Returns the transaction's result if another volume shows that the transaction has
   * committed, and otherwise the last known state. Returns undefined if a majority is still reachable.
   */
  async #withoutVoters(locked: Register): Promise<Register | undefined> {
    const all = locked.joint!.volumes.flatMap((id) => id === locked.id ? locked : this.records.get(id) ?? []);
    const outcomes = await Promise.all(all.map((each) => this.peek(each)));
    const own = outcomes[all.indexOf(locked)];
    if (own.isCurrent) return undefined;
    const decided = decidedValue(own.value, outcomes.map(({ value }) => value));
    return decided === undefined ? own.value : { ...decided, version: own.value.version };
  }

  async #changeIfPossible(known: Register, update: Update): Promise<Outcome> {
    try {
      return { value: await this.change(known, update), isCurrent: true };
    } catch (error) {
      if (!(error instanceof RuntimeError && error.code === "unavailable")) throw error;
      const latest = this.records.get(known.id) ?? known;
      return { value: compareValues(latest, known) > 0 ? latest : known, isCurrent: false };
    }
  }

  async #drive<T>(changes: Changes<T>, known: readonly Register[]): Promise<T> {
    const latest = new Map(known.map((value) => [value.id, value]));
    const apply = async ({ id, update }: Change) => {
      const base = latest.get(id) ?? this.records.get(id);
      if (base === undefined) {
        const reason = "this node has not learned of a volume that is used with it yet";
        throw cannot(`agree on the state of volume "${known[0].name}"`, "unavailable", reason);
      }
      const { value, isCurrent } = await this.#propose(base, update);
      if (!isCurrent) throw noMajority(value);
      latest.set(id, value);
      return value;
    };
    let step = changes.next();
    while (!step.done) step = changes.next(await allDone(step.value.map(apply)));
    return step.value;
  }

  async #propose(known: Register, update: Update): Promise<Outcome> {
    const outcome = await this.#run(changeRegister(known, { proposer: randomId(), update }));
    if (compareValues(outcome.value, known) > 0) await this.#announce(outcome.value, known.voters);
    return outcome;
  }

  async #run(operation: Operation): Promise<Outcome> {
    let step = operation.next();
    while (!step.done) step = operation.next(await this.#poll(step.value));
    return step.value;
  }

  /**
   * Sends a volume's newly agreed state to the volume's current and `former` Paxos voters, and publishes it
   * to all members.
   */
  async #announce(value: Register, former: readonly Voter[]): Promise<void> {
    const learned = this.votes.learn(value);
    const told = new Map([...former, ...value.voters].map((voter) => [voter.id, voter]));
    for (const voter of told.values()) void this.#ask(voter, { base: value });
    await Promise.all([learned, this.publish(value.id)]);
  }

  /**
   * Sends a request to the nodes that vote on a volume's state, and returns their votes. Asks nodes that seem
   * to be down only if the others are not enough, because a failover needs many such requests and each call
   * costs CPU time.
   */
  async #poll({ request, conflicts, isEnough }: Poll): Promise<Vote[]> {
    if (conflicts > 0) await sleep(Math.random() * conflicts * CONFLICT_MS);
    const votes: Vote[] = [];
    const enough = Promise.withResolvers<void>();
    const majority = Promise.withResolvers<void>();
    const hasMajority = () => votes.length >= majorityOf(request.base);
    const ask = async (voter: Voter) => {
      const vote = await this.#ask(voter, request);
      if (vote !== undefined) votes.push(vote);
      if (isEnough(votes)) enough.resolve();
      if (hasMajority()) majority.resolve();
    };
    const { voters } = request.base;
    const { up = [], down = [] } = Object.groupBy(voters, (voter) => this.#isUp(voter) ? "up" : "down");
    for (const asked of up.length >= majorityOf(request.base) ? [up, down] : [voters]) {
      const settled = Promise.race([enough.promise, Promise.all(asked.map(ask))]);
      await Promise.race([settled, majority.promise]);
      if (isEnough(votes)) break;
      using scope = new AbortScope([], { timeoutMs: STRAGGLER_MS });
      await untilAborted(settled, scope.signal).catch(() => {}); // Stop waiting for slow voters after the timeout, which is no error. The next Paxos round asks them again.
      if (isEnough(votes) || hasMajority()) break;
    }
    return [...votes];
  }

  #isUp(voter: Voter): boolean {
    return voter.id === this.voter.id || this.#options.isAlive(voter);
  }

  /**
   * Asks one node for its vote on a volume's replicated state. Returns undefined if the node does not respond
   * or the response is malformed.
   */
  async #ask(
    { id, nodeId }: Voter,
    request: VoteRequest & { isRecovery?: boolean },
  ): Promise<Vote | undefined> {
    const { network, log } = this.#options;
    try {
      if (id === this.voter.id) return await this.vote(request);
      const { chosen, promised, accepted } = plain(
        await network.client(RegisterService, nodeId)
          .vote({ voterId: id, ...request }, { timeoutMs: request.isRecovery ? RECOVERY_MS : ANSWER_MS }),
      );
      const isValid = (value?: Register): value is Register =>
        isRegister(value) && value.id === request.base.id;
      if (!isValid(chosen)) return undefined;
      if (accepted === undefined) return { chosen, promised };
      const { ballot, value } = accepted;
      return ballot !== undefined && isValid(value)
        ? { chosen, promised, accepted: { ballot, value } }
        : undefined;
    } catch (error) {
      log.debug("a node that tracks a volume's owner does not respond", { nodeId, reason: reasonOf(error) });
      return undefined;
    }
  }
}

/**
 * Returns the error for an operation that fails because no majority of the nodes that vote on the volume's
 * state is reachable.
 */
export function noMajority({ name, voters }: Register): RuntimeError {
  const reason = voters.length === 1
    ? "the node that tracks its owner does not respond"
    : `no majority of the ${voters.length} nodes that track its owner is reachable`;
  return cannot(`agree on the state of volume "${name}"`, "unavailable", reason);
}
