import type { RouterAnswer } from "../../../../runtime/network/floating/contract.ts";
import {
  type Ballot,
  elect,
  FITNESS,
  holderAmong,
  nextTerm,
  type Reach,
  type Role,
  shortfallOf,
  type Standing,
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

/** What the driver must do, in order. All but `roll-call` are methods of `FloatingAddress`. */
export type AddressEffect =
  /** Result, if it fails: `assignFailed`. */
  | { kind: "assign"; lifetimeS: number }
  | { kind: "remove" }
  | { kind: "announce" }
  | { kind: "ask"; mac?: string }
  /** Result, always: `routerProbed`. */
  | { kind: "probe-router" }
  /** Finds out whether the machines of a majority answer now. Result, if they do: `majorityAnswered`. */
  | { kind: "roll-call" };

/** What a node sees of an address on its LAN. */
export interface LanView {
  /** Its interface, or why it has none that works. */
  link: { mac: string } | { problem: string };
  /** MAC addresses of the other machines that have answered for the address since the last tick. */
  answers: readonly string[];
}

/** The probes of a node that is elected or next. */
interface Watch {
  /** Id and term of the holder that is watched; empty if there is none. */
  subject: string;
  sinceMs: number;
  askedMs: number;
  /** Number of probes since the last answer. */
  unanswered: number;
  /** MAC address in the last answer; absent before the first. */
  mac?: string;
  /** Value of `unanswered` when a majority last answered a roll call. */
  reachedAt?: number;
  /** Number of consecutive ticks in which this node has reached more than the holder. */
  ticksAhead: number;
}

/**
 * One node's part in the election for one floating address, as a state machine without I/O. Times are on a monotonic clock.
 *
 * A node takes no address that a stranger answers for. The successor probes the address all the time, and takes it when it falls silent,
 * which is sooner than gossip reports a dead machine, and much sooner than a frozen agent. It also takes it from a holder that has
 * reached less than itself for a while. Any node can take it by {@linkcode Preemption}.
 */
export class AddressCore {
  #standing: Standing = { fitness: FITNESS.unfit };
  #term: number | undefined;
  #isLeftOver = false;
  #renewal = { atMs: -Infinity, lifetimeS: 0 };
  #announcement = { dueMs: 0, intervalMs: TICK_MS };
  /** Ids of the other live nodes that said at the last tick that they are holders. */
  #rivals = "";
  #watch: Watch | undefined;
  #stranger: { mac: string; untilMs: number } | undefined;
  #failure: { problem: string; untilMs: number } | undefined;
  /** Time from which the link counts as steady again. */
  #steadyMs = -Infinity;
  readonly #preemption = new Preemption();
  readonly #router = { dueMs: -Infinity, misses: 0, isAbsent: false };

  /** What this node publishes, as of the last tick. */
  get standing(): Standing {
    return this.#standing;
  }

  /** Notes that the machine still has the address from an earlier agent. This node keeps it unless another one has taken over. */
  foundAssigned(): void {
    this.#isLeftOver = true;
  }

  assignFailed(nowMs: number, problem: string): void {
    this.#failure = { problem, untilMs: nowMs + ASSIGN_RETRY_MS };
    // A working holder would give way to this term.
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

  /** Call it every {@linkcode TICK_MS}. */
  tick(nowMs: number, ballot: Ballot, { link, answers }: LanView): AddressEffect[] {
    if (nowMs >= (this.#failure?.untilMs ?? Infinity)) this.#failure = undefined;
    const obstacle = "problem" in link ? link.problem : this.#failure?.problem;
    const reach = this.#reach(ballot);
    if ("problem" in link || isPassedOver(reach, ballot)) this.#steadyMs = nowMs + STEADY_LINK_MS;
    const fitness = obstacle === undefined ? this.#fitness(nowMs, ballot) : FITNESS.unfit;
    const hadAddress = this.#term !== undefined || this.#isLeftOver;
    // After a stall of this agent, the address has expired, and what it knows of the others is outdated.
    const hasExpired = nowMs - this.#renewal.atMs >= this.#renewal.lifetimeS * 1_000;
    if (obstacle !== undefined || hasExpired || isDisplaced(ballot, answers)) this.#term = undefined;
    if (this.#isLeftOver && obstacle === undefined && holderAmong(ballot.others) === undefined) {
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
    // The holder's answer proves that this node is on the LAN of its clients. Gossip may take another network.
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
    const problem = obstacle ?? (this.#stranger && strangerProblem(this.#stranger.mac));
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

  /** Returns the id of the member whose machine has last answered this node's probes. */
  #answering({ others }: Ballot): string | undefined {
    return others.find(({ mac }) => mac !== undefined && mac === this.#watch?.mac)?.id;
  }

  #probeRouter(nowMs: number): AddressEffect[] {
    if (nowMs < this.#router.dueMs) return [];
    this.#router.dueMs = nowMs + REACH_MS;
    return [{ kind: "probe-router" }];
  }

  #reach({ unreached }: Ballot): Reach {
    const { isAbsent, misses } = this.#router;
    return {
      router: isAbsent ? "none" : misses >= REACH_MISSES ? "silent" : undefined,
      unreached: unreached?.length ? unreached : undefined,
    };
  }

  /** A node whose link or reach has just returned lets the others go first, or it would take the address back between all outages. */
  #fitness(nowMs: number, { fitness, isRestarting }: Ballot): number {
    if (isRestarting && this.#term !== undefined) return this.#standing.fitness;
    const yields = nowMs < this.#steadyMs && this.#term === undefined;
    return yields ? Math.min(fitness, FITNESS.lastResort) : fitness;
  }

  /** The LAN tells of a new holder sooner than gossip. A routine announcement would call clients back just before the address goes. */
  #deferAnnouncement(nowMs: number, { others }: Ballot, answers: readonly string[]): void {
    if (this.#announcement.intervalMs < ANNOUNCE_MS || !hasMemberAnswered(others, answers)) return;
    this.#announcement.dueMs = Math.max(this.#announcement.dueMs, nowMs + RENEW_MS);
  }

  #noteStranger(nowMs: number, { others }: Ballot, answers: readonly string[]): void {
    const isMember = (answer: string) => others.some(({ mac }) => mac === answer);
    if (this.#stranger && (nowMs >= this.#stranger.untilMs || isMember(this.#stranger.mac))) {
      this.#stranger = undefined;
    }
    const mac = answers.find((answer) => !isMember(answer));
    // Beside a live holder, only that one reports it. It asks with each announcement.
    if (mac === undefined || (this.#term === undefined && holderAmong(others) !== undefined)) return;
    this.#stranger = { mac, untilMs: nowMs + 2 * ANNOUNCE_MS };
  }

  /** Reports whether this node becomes the holder now. Otherwise adds its probes to `effects`. */
  #mayTake(nowMs: number, { role, ballot, answers, effects }: {
    role: Role & { kind: "elected" | "successor" };
    ballot: Ballot;
    answers: readonly string[];
    effects: AddressEffect[];
  }): boolean {
    if (role.kind === "elected" && role.isHandOver) return true;
    const subject = role.kind === "successor" ? `${role.holder.id} ${role.holder.term}` : "";
    if (this.#watch?.subject !== subject) {
      this.#watch = { subject, sinceMs: nowMs, askedMs: -Infinity, unanswered: 0, ticksAhead: 0 };
    }
    const watch = this.#watch;
    const isAhead = role.kind === "successor" && shortfallOf(this.#reach(ballot)) < shortfallOf(role.holder);
    watch.ticksAhead = isAhead ? watch.ticksAhead + 1 : 0;
    if (watch.ticksAhead >= ADVANTAGE_TICKS) return true;
    const mayReturn = nowMs - watch.sinceMs < RESTART_S * 1_000 && role.kind === "elected";
    // A member that was declared dead has lost its right, even if its machine, or a switch in its name, still answers.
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
    // Silence proves nothing if the holder has never answered, or if this node's own cable is out.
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

  #hold(nowMs: number, role: { hasSuccessor: boolean }, ballot: Ballot): AddressEffect[] {
    const { others, hasSmallFrames } = ballot;
    const effects: AddressEffect[] = [];
    const lifetimeS = lifetimeOf(role, ballot);
    if (nowMs - this.#renewal.atMs >= RENEW_MS || lifetimeS !== this.#renewal.lifetimeS) {
      this.#renewal = { atMs: nowMs, lifetimeS };
      effects.push({ kind: "assign", lifetimeS });
      if (hasSmallFrames) effects.push({ kind: "ask" });
    }
    // Another holder may have led clients to itself.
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

/** Returns how long the holder's machine keeps the address without its agent, seconds. */
function lifetimeOf({ hasSuccessor }: { hasSuccessor: boolean }, ballot: Ballot): number {
  if (hasSuccessor) return ballot.isRestarting ? RESTART_S + LIFETIME_S : LIFETIME_S;
  return ballot.servesEndlessly ? ENDLESS_LIFETIME_S : LONE_LIFETIME_S;
}

/** Like `elect`. A node with small frames has outdated standings, so it goes by the LAN alone: it has the address if nobody else does. */
function roleOf(own: Standing, ballot: Ballot): Role {
  if (!ballot.hasSmallFrames || own.fitness === FITNESS.unfit) return elect(own, ballot);
  if (own.term !== undefined) return { kind: "holder", hasSuccessor: true };
  return { kind: "elected", term: nextTerm(ballot.others), isHandOver: false };
}

/** Reports whether a node with small frames sees on the LAN that another member has the address. */
function isDisplaced({ hasSmallFrames = false, others }: Ballot, answers: readonly string[]): boolean {
  return hasSmallFrames && hasMemberAnswered(others, answers);
}

function hasMemberAnswered(others: Ballot["others"], answers: readonly string[]): boolean {
  return answers.some((answer) => others.some(({ mac }) => mac === answer));
}

/** Reports whether a less fit node has the address because this one reaches less. */
function isPassedOver(reach: Reach, { fitness, others }: Ballot): boolean {
  const holder = holderAmong(others);
  return holder !== undefined && holder.fitness < fitness && shortfallOf(holder) < shortfallOf(reach);
}

function probesUntilUnused({ hasSmallFrames, selfId, others }: Ballot): number {
  if (!hasSmallFrames) return UNUSED_PROBES;
  return SMALL_FRAMES_PROBES + PROBES_PER_RANK * others.filter(({ id }) => id < selfId).length;
}

/** Returns the packets of the next probe. After an unanswered one it asks all machines, and repeatedly the one that answered last. */
function probesOf({ unanswered, mac }: Watch): AddressEffect[] {
  if (unanswered === 0 || mac === undefined) return [{ kind: "ask", mac }];
  return [{ kind: "ask" }, ...Array<AddressEffect>(PROBE_COPIES).fill({ kind: "ask", mac })];
}

/** Returns the reason why a node does not use an address for which the machine with this MAC address answers. */
export function strangerProblem(mac: string): string {
  return `another machine has it (MAC address ${mac})`;
}
