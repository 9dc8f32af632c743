import type { RouterAnswer } from "../../../../runtime/network/floating/contract.ts";
import {
  connectivityPenaltyOf,
  elect,
  type ElectionInputs,
  type ElectionState,
  FITNESS,
  holderAmong,
  nextTerm,
  type Reach,
  type Role,
} from "./election.ts";
import {
  ADVANTAGE_TICKS,
  ANNOUNCE_MS,
  ASSIGN_RETRY_MS,
  CONFIRMING_PROBES,
  ENDLESS_LIFETIME_S,
  LIFETIME_S,
  LONE_LIFETIME_S,
  PROBE_COPIES,
  PROBE_MS,
  PROBES_PER_RANK,
  REACH_MISSES,
  REACH_MS,
  RENEW_MS,
  RESTART_S,
  SMALL_FRAMES_PROBES,
  STEADY_LINK_MS,
  TICK_MS,
  UNUSED_PROBES,
} from "./limits.ts";
import { Preemption } from "./preemption.ts";

/**
 * An action that the election's state machine asks its driver to perform for a floating address. Effects run
 * in order. All except `roll-call` are methods of `FloatingAddress`.
 */
export type AddressEffect =
  /** Assigns the floating address to this machine. If that fails, the driver calls `assignFailed`. */
  | { kind: "assign"; lifetimeS: number }
  | { kind: "remove" }
  | { kind: "announce" }
  | { kind: "ask"; mac?: string }
  /** Probes the default router. The driver always reports the result with `routerProbed`. */
  | { kind: "probe-router" }
  /**
   * Checks whether a majority of the nodes' machines responds right now. If so, the driver calls
   * `majorityAnswered`.
   */
  | { kind: "roll-call" };

/** What a node observes about a floating address on the local network. */
export interface LanView {
  /**
   * The MAC address of the node's interface for the floating address, or the reason why there is no working
   * interface.
   */
  link: { mac: string } | { problem: string };
  /** MAC addresses of the other machines that have claimed the floating address since the last tick. */
  answers: readonly string[];
}

/**
 * State of the probes that check whether any machine responds at the floating address. A node probes when it
 * has been elected as the owner, or is next in line after the current owner.
 */
interface Watch {
  /**
   * Identifies the floating address's current owner, which these probes are checking: its node id and
   * election term. Empty if no node owns the address.
   */
  subject: string;
  sinceMs: number;
  askedMs: number;
  /** Number of probes of the floating address since one was last answered. */
  unanswered: number;
  /**
   * MAC address of the machine that last answered a probe for the floating address. Absent before the first
   * answer.
   */
  mac?: string;
  /**
   * How many probes of the floating address had gone unanswered when this node confirmed that it can reach a
   * majority of the machines. That confirmation shows that this node is not the one that is cut off.
   */
  reachedAt?: number;
  /**
   * Number of consecutive ticks in which this node had better connectivity than the node that has the
   * floating address.
   */
  ticksAhead: number;
}

/**
 * One node's part in the election for one floating address, as a state machine without I/O. Times are on a
 * monotonic clock.
 *
 * The node that is next in line after the owner, the successor, probes the address continuously, and takes
 * over when the address stops responding. That is sooner than gossip reports a dead machine, and much sooner
 * than gossip reports a frozen agent. The successor also takes over from an owner whose connectivity has been
 * worse for a while. Any node can take over if clients are better served there; see {@linkcode Preemption}.
 *
 * A node never takes an address that a machine outside the cluster is using.
 */
export class AddressCore {
  #standing: ElectionState = { fitness: FITNESS.unfit };
  #term: number | undefined;
  #isLeftOver = false;
  #renewal = { atMs: -Infinity, lifetimeS: 0 };
  #announcement = { dueMs: 0, intervalMs: TICK_MS };
  /** Ids of the other live nodes that claimed to own the floating address at the last tick. */
  #rivals = "";
  #watch: Watch | undefined;
  #stranger: { mac: string; untilMs: number } | undefined;
  #failure: { problem: string; untilMs: number } | undefined;
  /** Time from which this node's network link counts as stable again after an outage, in milliseconds. */
  #steadyMs = -Infinity;
  readonly #preemption = new Preemption();
  readonly #router = { dueMs: -Infinity, misses: 0, isAbsent: false };

  /**
   * The state that this node publishes for the election of the floating address's owner, as of the last tick.
   */
  get standing(): ElectionState {
    return this.#standing;
  }

  /**
   * Records that the floating address is still assigned to this machine from an earlier agent process. This
   * node keeps the address unless another node has taken it over.
   */
  foundAssigned(): void {
    this.#isLeftOver = true;
  }

  assignFailed(nowMs: number, problem: string): void {
    this.#failure = { problem, untilMs: nowMs + ASSIGN_RETRY_MS };
    // The floating address could not be assigned, so withdraw this node's claim to it immediately. The claim
    // has a higher election term, and would otherwise make the current owner give up a working address.
    this.#standing = { ...this.#standing, term: undefined };
  }

  majorityAnswered(): void {
    if (this.#watch !== undefined && this.#watch.unanswered > UNUSED_PROBES) {
      this.#watch.reachedAt ??= this.#watch.unanswered;
    }
  }

  routerProbed(answer: RouterAnswer): void {
    this.#router.isAbsent = answer === "none";
    this.#router.misses = answer === "silent" ? this.#router.misses + 1 : 0;
  }

  /**
   * Advances the election of the floating address's owner, and returns the actions to perform. Call this
   * every {@linkcode TICK_MS}.
   */
  tick(nowMs: number, ballot: ElectionInputs, { link, answers }: LanView): AddressEffect[] {
    if (nowMs >= (this.#failure?.untilMs ?? Infinity)) this.#failure = undefined;
    const blocker = "problem" in link ? link.problem : this.#failure?.problem;
    const reach = this.#reach(ballot);
    if ("problem" in link || isPassedOver(reach, ballot)) this.#steadyMs = nowMs + STEADY_LINK_MS;
    const fitness = blocker === undefined ? this.#fitness(nowMs, ballot) : FITNESS.unfit;
    const hadAddress = this.#term !== undefined || this.#isLeftOver;
    // Detect whether this agent has stalled for longer than the floating address's lifetime. The kernel has
    // then removed the address, and another node may have taken it without this agent knowing.
    const hasExpired = nowMs - this.#renewal.atMs >= this.#renewal.lifetimeS * 1_000;
    if (blocker !== undefined || hasExpired || isDisplaced(ballot, answers)) this.#term = undefined;
    if (this.#isLeftOver && blocker === undefined && holderAmong(ballot.others) === undefined) {
      this.#term = nextTerm(ballot.others);
    }
    this.#isLeftOver = false;
    this.#noteStranger(nowMs, ballot, answers);
    this.#deferAnnouncement(nowMs, ballot, answers);
    const effects: AddressEffect[] = this.#probeRouter(nowMs);
    const { affinity } = ballot;
    const { router, unreached } = reach;
    const own = () => ({ router, unreached, fitness, affinity, term: this.#term });
    const outranked = this.#preemption.tick(own(), ballot);
    // Take the floating address from a working owner only after that owner has responded on the LAN, which
    // proves that this node is on the same LAN as the clients. Hearing from the owner by gossip does not
    // prove that, because gossip may use another network.
    if (outranked?.mac !== undefined && answers.includes(outranked.mac)) this.#take(nextTerm(ballot.others));
    else if (outranked !== undefined) effects.push({ kind: "ask", mac: outranked.mac });
    let role = roleOf(own(), ballot);
    if (role.kind !== "elected" && role.kind !== "successor") this.#watch = undefined;
    else if (this.#mayTake(nowMs, { role, ballot, answers, effects })) {
      this.#take(role.term);
      role = roleOf(own(), ballot);
    }
    if (role.kind === "holder") effects.push(...this.#hold(nowMs, role, ballot));
    else this.#term = undefined;
    if (hadAddress && this.#term === undefined) effects.unshift({ kind: "remove" });
    const problem = blocker ?? (this.#stranger && addressConflictMessage(this.#stranger.mac));
    this.#standing = {
      router,
      unreached,
      fitness,
      affinity,
      term: this.#term,
      mac: "mac" in link ? link.mac : undefined,
      keptBy: role.kind === "elected" ? this.#answering(ballot) : undefined,
      problem,
    };
    return effects;
  }

  /**
   * Returns the id of the node whose machine last responded to this node's probes of the floating address.
   */
  #answering({ others }: ElectionInputs): string | undefined {
    return others.find(({ mac }) => mac !== undefined && mac === this.#watch?.mac)?.id;
  }

  #probeRouter(nowMs: number): AddressEffect[] {
    if (nowMs < this.#router.dueMs) return [];
    this.#router.dueMs = nowMs + REACH_MS;
    return [{ kind: "probe-router" }];
  }

  #reach({ unreached }: ElectionInputs): Reach {
    const { isAbsent, misses } = this.#router;
    return {
      router: isAbsent ? "none" : misses >= REACH_MISSES ? "silent" : undefined,
      unreached: unreached?.length ? unreached : undefined,
    };
  }

  /**
   * Returns how suitable this node is to own the floating address. A node whose link or connectivity has just
   * recovered ranks last. Otherwise a flapping node would take the address back between outages.
   */
  #fitness(nowMs: number, { fitness, isRestarting }: ElectionInputs): number {
    if (isRestarting && this.#term !== undefined) return this.#standing.fitness;
    const yields = nowMs < this.#steadyMs && this.#term === undefined;
    return yields ? Math.min(fitness, FITNESS.lastResort) : fitness;
  }

  /**
   * Postpones the periodic announcement of the floating address if another node has claimed the address on
   * the LAN. That node is probably the new owner, which gossip has not reported yet. An announcement would
   * draw clients back to this node just before it releases the address.
   */
  #deferAnnouncement(nowMs: number, { others }: ElectionInputs, answers: readonly string[]): void {
    if (this.#announcement.intervalMs < ANNOUNCE_MS || !hasMemberAnswered(others, answers)) return;
    this.#announcement.dueMs = Math.max(this.#announcement.dueMs, nowMs + RENEW_MS);
  }

  #noteStranger(nowMs: number, { others }: ElectionInputs, answers: readonly string[]): void {
    const isMember = (answer: string) => others.some(({ mac }) => mac === answer);
    if (this.#stranger && (nowMs >= this.#stranger.untilMs || isMember(this.#stranger.mac))) {
      this.#stranger = undefined;
    }
    const mac = answers.find((answer) => !isMember(answer));
    // Ignore a machine outside the cluster that uses the floating address if another live node owns that
    // address. The owner reports the conflict, because it probes for conflicts each time it announces the
    // address.
    if (mac === undefined || (this.#term === undefined && holderAmong(others) !== undefined)) return;
    this.#stranger = { mac, untilMs: nowMs + 2 * ANNOUNCE_MS };
  }

  /**
   * Reports whether this node may take the floating address now. If not, adds to `effects` the next probes of
   * whether another machine still uses the address.
   */
  #mayTake(nowMs: number, { role, ballot, answers, effects }: {
    role: Role & { kind: "elected" | "successor" };
    ballot: ElectionInputs;
    answers: readonly string[];
    effects: AddressEffect[];
  }): boolean {
    if (role.kind === "elected" && role.isHandOver) return true;
    const subject = role.kind === "successor" ? `${role.holder.id} ${role.holder.term}` : "";
    if (this.#watch?.subject !== subject) {
      this.#watch = { subject, sinceMs: nowMs, askedMs: -Infinity, unanswered: 0, ticksAhead: 0 };
    }
    const watch = this.#watch;
    const isAhead = role.kind === "successor" &&
      connectivityPenaltyOf(this.#reach(ballot)) < connectivityPenaltyOf(role.holder);
    watch.ticksAhead = isAhead ? watch.ticksAhead + 1 : 0;
    if (watch.ticksAhead >= ADVANTAGE_TICKS) return true;
    const mayReturn = nowMs - watch.sinceMs < RESTART_S * 1_000 && role.kind === "elected";
    // Ignore answers for the floating address from nodes that were declared dead. Such a node has lost the
    // right to the address, even if its machine, or a switch on the machine's behalf, still responds.
    const dead = ballot.hasSmallFrames
      ? []
      : ballot.others.filter(({ isLive, hasLeft }) => !isLive && !(hasLeft && mayReturn));
    const mac = answers.find((answer) => !dead.some(({ mac }) => mac === answer));
    if (mac !== undefined) Object.assign(watch, { mac, unanswered: 0, reachedAt: undefined });
    if (nowMs - watch.askedMs < (watch.unanswered === 0 ? PROBE_MS : TICK_MS)) return false;
    if (role.kind === "elected" && watch.unanswered >= probesUntilUnused(ballot)) return true;
    if (watch.unanswered >= (watch.reachedAt ?? Infinity) + CONFIRMING_PROBES) return true;
    effects.push(...probesOf(watch));
    watch.askedMs = nowMs;
    // Check whether the floating address used to answer probes and has stopped. Even that does not prove that
    // its owner is gone, because this node's own cable may be unplugged. So the `roll-call` effect then
    // checks that this node can reach a majority of the machines.
    const hasFallenSilent = ++watch.unanswered > UNUSED_PROBES && watch.mac !== undefined;
    if (role.kind === "successor" && hasFallenSilent && watch.reachedAt === undefined) {
      effects.push({ kind: "roll-call" });
    }
    return false;
  }

  #take(term: number): void {
    this.#term = term;
    this.#watch = this.#stranger = undefined;
    this.#renewal = { atMs: -Infinity, lifetimeS: 0 };
    this.#announcement = { dueMs: 0, intervalMs: TICK_MS };
  }

  #hold(nowMs: number, role: { hasSuccessor: boolean }, ballot: ElectionInputs): AddressEffect[] {
    const { others, hasSmallFrames } = ballot;
    const effects: AddressEffect[] = [];
    const lifetimeS = lifetimeOf(role, ballot);
    if (nowMs - this.#renewal.atMs >= RENEW_MS || lifetimeS !== this.#renewal.lifetimeS) {
      this.#renewal = { atMs: nowMs, lifetimeS };
      effects.push({ kind: "assign", lifetimeS });
      if (hasSmallFrames) effects.push({ kind: "ask" });
    }
    // Announce the floating address again whenever the set of other nodes that claim it changes. Such a node
    // may have announced the address itself, which sends clients to the wrong machine.
    const rivals = others.filter(({ isLive, term }) => isLive && term !== undefined).map(({ id }) => id)
      .join();
    if (rivals !== this.#rivals) this.#announcement = { dueMs: 0, intervalMs: TICK_MS };
    this.#rivals = rivals;
    const { dueMs, intervalMs } = this.#announcement;
    if (nowMs < dueMs) return effects;
    this.#announcement = { dueMs: nowMs + intervalMs, intervalMs: Math.min(2 * intervalMs, ANNOUNCE_MS) };
    return [...effects, { kind: "announce" }, { kind: "ask" }];
  }
}

/**
 * Returns the lifetime with which the floating address is assigned to its owner's network interface, in
 * seconds. The kernel removes the address after this time unless the agent renews it.
 */
function lifetimeOf({ hasSuccessor }: { hasSuccessor: boolean }, ballot: ElectionInputs): number {
  if (hasSuccessor) return ballot.isRestarting ? RESTART_S + LIFETIME_S : LIFETIME_S;
  return ballot.servesEndlessly ? ENDLESS_LIFETIME_S : LONE_LIFETIME_S;
}

/**
 * Returns this node's role in the election for a floating address, normally as decided by `elect`. A node
 * whose link drops large packets cannot receive the other nodes' election state. Such a node instead takes
 * the address if no other machine on the LAN responds at it.
 */
function roleOf(own: ElectionState, ballot: ElectionInputs): Role {
  if (!ballot.hasSmallFrames || own.fitness === FITNESS.unfit) return elect(own, ballot);
  if (own.term !== undefined) return { kind: "holder", hasSuccessor: true };
  return { kind: "elected", term: nextTerm(ballot.others), isHandOver: false };
}

/**
 * Reports whether this node must release the floating address, because its link drops large packets and
 * another node answers for the address on the LAN.
 */
function isDisplaced(
  { hasSmallFrames = false, others }: ElectionInputs,
  answers: readonly string[],
): boolean {
  return hasSmallFrames && hasMemberAnswered(others, answers);
}

function hasMemberAnswered(others: ElectionInputs["others"], answers: readonly string[]): boolean {
  return answers.some((answer) => others.some(({ mac }) => mac === answer));
}

/**
 * Reports whether this node loses the election for the floating address only because of its connectivity: the
 * current owner has better connectivity, but is less suitable in other respects.
 */
function isPassedOver(reach: Reach, { fitness, others }: ElectionInputs): boolean {
  const holder = holderAmong(others);
  return holder !== undefined && holder.fitness < fitness &&
    connectivityPenaltyOf(holder) < connectivityPenaltyOf(reach);
}

function probesUntilUnused({ hasSmallFrames, selfId, others }: ElectionInputs): number {
  if (!hasSmallFrames) return UNUSED_PROBES;
  return SMALL_FRAMES_PROBES + PROBES_PER_RANK * others.filter(({ id }) => id < selfId).length;
}

/**
 * Returns the probes that ask the LAN which machine has the floating address. If the previous probe went
 * unanswered, the next one is broadcast, and also sent several times to the machine that responded last.
 */
function probesOf({ unanswered, mac }: Watch): AddressEffect[] {
  if (unanswered === 0 || mac === undefined) return [{ kind: "ask", mac }];
  return [{ kind: "ask" }, ...Array<AddressEffect>(PROBE_COPIES).fill({ kind: "ask", mac })];
}

/**
 * Returns the message that the floating address cannot be used, because a foreign machine with this MAC
 * address already has it.
 */
export function addressConflictMessage(mac: string): string {
  return `another machine has it (MAC address ${mac})`;
}
