import type { Random } from "../../../gossip/random.ts";
import type { Capacity, Offer, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { firstOf } from "../../../runtime/lib/wording/repeats.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { FIRST_ASKED, MAX_ASKED, MAX_REASONS } from "../../cluster/core/limits.ts";
import type { ListedInstance, NodeSummary } from "../../cluster/core/reads.ts";
import type { Judgement } from "../../trust/policy/evaluate.ts";
import { allocatedMib, claimedBytes, memorySpecOf, reservedMilliCpus } from "../../spec/resources.ts";
import { ignoredByUpstream } from "../../spec/upstream_fields.ts";
import { type Exclusion, exclusionOf, type NodeAttributes } from "../../cluster/state/constraints.ts";
import { tieText } from "../../spec/home/home_text.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";

/** Properties of a placement candidate, as known by gossip. */
export interface PlacementCandidate extends NodeAttributes {
  cordoned: boolean;
  /** Whether the node runs the upstream Go implementation. */
  isForeign?: boolean;
  /** CPU and memory of the node. Absent for nodes that run the upstream Go implementation. */
  capacity?: Capacity;
  /** Number of workloads on the node that run the requested image. */
  sameImage: number;
  /** Total number of active workloads on the node. */
  workloads: number;
}

/** Evaluates nodes for a request according to the policies. */
export interface PlacementPolicy {
  /**
   * Evaluates one node. `offer` is absent before the node has responded, and for nodes that run the upstream
   * Go implementation.
   */
  judge(request: VmSpawnRequest, candidate: PlacementCandidate, offer: Offer | undefined): Judgement;
}

export interface OfferRankingOptions {
  request: VmSpawnRequest;
  candidates: readonly PlacementCandidate[];
  policy?: PlacementPolicy;
  /** If the replica being placed replaces one that was stopped first: the id of the old replica's node. */
  previousNodeId?: string;
  /**
   * For a replica: returns the current number of the service's other replicas on each node, by node id. See
   * `Spread.counts`.
   */
  siblings?: () => ReadonlyMap<string, number>;
  /**
   * For a replica: returns how many other replicas of its service are being placed at the same time. For each
   * of them, one more node is asked whether it can run the replica.
   */
  waiting?: () => number;
  /** A lower bound on each node's number of workloads, by node id. See `KnownCounts.least`. */
  least?: ReadonlyMap<string, number>;
  /**
   * Ids of the nodes that are already known to accept the workload, and so need not be asked. They are
   * preferred over otherwise equal nodes.
   */
  answered?: { has(nodeId: string): boolean };
  random: Random;
}

/**
 * Weights of the criteria for ranking nodes. `spread` decides first, then the number of replicas of the same
 * service, then `policy`, and then the other criteria. The number of workloads breaks a tie.
 */
export const WEIGHT = {
  /** Weight of the score that the placement policy gives a node. */
  policy: 1_000,
  /**
   * Weight of the fraction of the node's memory that would stay free if this workload and all others used
   * their full memory limits.
   */
  freeMemory: 4,
  /**
   * Penalty for the fraction of the workload's memory limit that exceeds the node's actually free memory. It
   * outweighs `freeMemory`, which is calculated from the workloads' limits instead of their use.
   */
  missingMemory: -8,
  /**
   * Score bonus for the node that ran the replica being replaced, because the rollout has already pulled the
   * new image there.
   */
  previousNode: 1.5,
  /**
   * Score bonus for a node that already has the image. It does not apply if the node has over {@linkcode
   * MAX_LEAD} more workloads than the least loaded node.
   */
  imagePresent: 1,
  /**
   * Penalty for workloads with the same image on the node. Among the nodes that have offered to run the
   * workload, the one with the most such workloads gets the full penalty, and the others a proportional part.
   */
  sameImage: -1,
  /**
   * Penalty for each workload with the same image in the node's spread group. A spread group consists of all nodes with the same
   * value of the spread tag, such as the same zone. Applies only if spreading is requested.
   */
  spread: -10_000,
} as const;

/**
 * A node may be preferred because it has the image or responds sooner, but only if it has at most this many
 * more workloads than the other node.
 */
const MAX_LEAD = 1;

/**
 * How long placement waits for each further node to say whether it can run the workload, once enough nodes
 * have responded, in milliseconds.
 */
export const LATECOMER_MS = 100;

/** Rounding increment for policy scores, so that measurement noise does not affect the order of the nodes. */
export const POLICY_STEP = 0.02;

/**
 * Rounding increment for the fraction of free memory, so that a node that already has the image is preferred to one with slightly
 * more free memory.
 */
const MEMORY_STEP = 0.05;
/**
 * Fraction of the nodes asked for an offer to run a workload that are chosen at random. The rest are chosen
 * by their gossiped state, which may be outdated.
 */
const ASKED_BY_CHANCE = 0.25;
const MEBIBYTE = 1_048_576;

interface Offered {
  candidate: PlacementCandidate;
  offer: Offer | undefined;
  /** The score that the placement policy gives this node; 0 without a policy. */
  policyScore: number;
  /** Breaks ties between nodes that are equally suited to run the workload. Lower is better. */
  turn: number;
}

/** A node's values for the ranking criteria, in order of precedence. */
interface RankingValues {
  id: string;
  required: number;
  siblings: number;
  policy: number;
  score: number;
  workloads: number;
}

/**
 * A node's load as the node reported it when it offered to run the workload, plus the workloads placed on it
 * since. Each of those is assumed to need as much as the workload being placed.
 */
interface Load {
  workloads: number;
  sameImage: number;
  hasImage: boolean;
  freeBytes: number;
  /**
   * Memory that stays free if all workloads use their limits, in bytes. See `Offer.unclaimed_memory_bytes`.
   */
  unclaimedBytes: number;
}

/**
 * Ranks the nodes for the placement of one workload. Selects the nodes to {@linkcode ask} whether they can
 * run it, collects their responses, and reports when enough have arrived. Then returns the nodes to try, in
 * order of preference.
 */
export class OfferRanking {
  readonly #options: OfferRankingOptions;
  readonly #fit: PlacementCandidate[];
  readonly #byId = new Map<string, PlacementCandidate>();
  readonly #asked = new Set<string>();
  readonly #offers = new Map<string, Offered>();
  /** Why each rejected node cannot run the workload, by node id. */
  readonly #refusals = new Map<string, string>();
  readonly #tried = new Set<string>();

  /** Throws `Error` for an invalid constraint. */
  constructor(options: OfferRankingOptions) {
    this.#options = options;
    const exclusion = exclusionOf([options.request]);
    this.#fit = options.candidates.filter((candidate) => {
      this.#byId.set(candidate.id, candidate);
      const refusal = this.#refusalBefore(candidate, exclusion(candidate));
      if (refusal !== undefined) this.#refusals.set(candidate.id, refusal);
      return refusal === undefined;
    });
  }

  /**
   * Returns the next nodes to ask whether they can run the workload, and records them as asked. The first
   * call returns the few best according to gossip. Later calls return further nodes, and more of them if no
   * node has offered to run it yet. Returns an empty array once all eligible nodes have been asked.
   */
  ask(): string[] {
    const left = this.#unasked();
    const few = FIRST_ASKED + (this.#options.waiting?.() ?? 0);
    const count = Math.min(MAX_ASKED, this.#offers.size > 0 ? few : Math.max(few, this.#asked.size));
    const chosen = left.length <= count ? left : this.#preselect(count);
    for (const id of chosen) this.#asked.add(id);
    return chosen;
  }

  /** Number of nodes that were asked whether they can run the workload. */
  get askedCount(): number {
    return this.#asked.size;
  }

  /**
   * Whether it is worth asking more nodes for an offer to run the workload. True if gossip data suggests that
   * a node not yet asked is better than all nodes that have made an offer, for example because those have
   * filled up.
   *
   * Once many nodes have been asked, a lower load alone does not make a node better, because its gossip data
   * may just be outdated.
   */
  get hasBetterUnasked(): boolean {
    if (this.#offers.size === 0 || this.#unasked().length === 0) return false;
    const standings = this.#expectedStandings().sort(compareStandings);
    const unasked = standings.find(({ id }) => !this.#asked.has(id) && !this.#offers.has(id));
    const offered = standings.find(({ id }) => this.#offers.has(id))!;
    if (unasked === undefined) return false;
    const { score, workloads } = this.#asked.size < MAX_ASKED ? unasked : offered;
    return compareStandings({ ...unasked, score, workloads }, offered) < 0;
  }

  /** Returns the nodes that meet the request's constraints and policies, and have not refused it. */
  eligible(): string[] {
    return this.#fit.map(({ id }) => id).filter((id) => !this.#refusals.has(id));
  }

  /** Returns how strongly the placement policies prefer a node. Higher is better. */
  preferenceOf(nodeId: string): number {
    return this.#preference(this.#byId.get(nodeId)!);
  }

  /** Returns the nodes that were asked whether they can run the workload, and have not responded. */
  silent(): string[] {
    return [...this.#asked].filter((id) => !this.#offers.has(id) && !this.#refusals.has(id));
  }

  /**
   * Returns the nodes that have not yet said whether they can run a replica, but that would beat the best
   * node so far because they run fewer replicas of the same service.
   */
  silentWithFewerSiblings(): string[] {
    const siblings = this.#options.siblings?.();
    const [best] = siblings === undefined ? [] : this.order();
    if (siblings === undefined || best === undefined) return [];
    return this.silent().filter((id) => (siblings.get(id) ?? 0) < (siblings.get(best) ?? 0));
  }

  /**
   * Returns the nodes that are worth waiting for: they have not yet offered to run the workload, and run far
   * fewer workloads than the best node that has.
   */
  silentWithFewerWorkloads(): string[] {
    // Do not wait for nodes that run the upstream Go implementation, which may reject a workload by not
    // responding.
    const silent = this.silent().filter((id) => this.#byId.get(id)!.capacity !== undefined);
    const [best] = silent.length === 0 ? [] : this.order();
    if (best === undefined) return [];
    return silent.filter((id) =>
      this.workloadsOf(id) + MAX_LEAD < this.workloadsOf(best) && this.#comparePrecedence(id, best) <= 0
    );
  }

  /** Returns the number of a node's workloads, including those that are being placed there. */
  workloadsOf(nodeId: string): number {
    const reported = this.#offers.get(nodeId)?.offer?.workloads ?? this.#byId.get(nodeId)!.workloads;
    return Math.max(reported, this.#options.least?.get(nodeId) ?? 0);
  }

  /**
   * Returns whether another eligible node is at least as suitable for the workload as `nodeId`, if load is
   * ignored. Only then could a higher load on `nodeId` change which node is chosen.
   */
  hasAlternative(nodeId: string): boolean {
    return this.eligible().some((id) => id !== nodeId && this.#comparePrecedence(id, nodeId) <= 0);
  }

  /**
   * Records a node's offer to run the workload, even if the node was not asked. Ignores offers of ineligible
   * nodes.
   */
  offered(nodeId: string, offer: Offer | undefined): void {
    const candidate = this.#byId.get(nodeId);
    if (candidate === undefined || this.#offers.has(nodeId) || this.#refusals.has(nodeId)) return;
    const judgement = this.#options.policy?.judge(this.#options.request, candidate, offer) ?? { score: 0 };
    const turn = this.#offers.size;
    if ("refused" in judgement) this.#refusals.set(nodeId, judgement.refused);
    else this.#offers.set(nodeId, { candidate, offer, policyScore: judgement.score, turn });
  }

  /** Records that a node refuses the workload, or failed to start it. */
  refused(nodeId: string, reason: string): void {
    if (!this.#byId.has(nodeId)) return;
    this.#offers.delete(nodeId);
    this.#refusals.set(nodeId, reason);
  }

  /** Whether all nodes that were asked whether they can run the workload have responded. */
  get isSettled(): boolean {
    return this.silent().length === 0;
  }

  /**
   * Whether enough nodes have said whether they can run the workload, so that slow or unreachable nodes need
   * not be waited for. This requires that at least half of the queried nodes have responded, and at least one
   * has accepted. In addition, no node that has yet to respond may beat the best one so far by having:
   *
   * - far fewer workloads
   * - a higher policy score
   * - the same score, and the replica that is being replaced
   * - fewer replicas of the service
   */
  get isGoodEnough(): boolean {
    if (this.#offers.size === 0 || this.silentWithFewerSiblings().length > 0) return false;
    let answered = 0;
    const best = Math.max(
      ...Array.from(this.#offers.values(), ({ policyScore }) => policyPoints(policyScore)),
    );
    for (const id of this.#asked) {
      if (this.#offers.has(id) || this.#refusals.has(id)) answered++;
      else if (this.#preference(this.#byId.get(id)!) > best) return false;
    }
    return answered * 2 >= this.#asked.size && this.silentWithFewerWorkloads().length === 0;
  }

  /**
   * Returns the best node that has offered to run the workload and has not been tried yet, and records it as
   * tried. Returns undefined if there is none.
   */
  next(): string | undefined {
    const id = this.order().find((each) => !this.#tried.has(each));
    if (id !== undefined) this.#tried.add(id);
    return id;
  }

  /**
   * Allows {@linkcode next} to choose a node again. Used when the node has rejected the start only because a
   * concurrent placement had started another workload there first.
   */
  reconsider(nodeId: string): void {
    this.#tried.delete(nodeId);
    // Shuffle the order of equally ranked nodes. Otherwise, concurrent placements would all pick the same
    // next node and collide again.
    for (const offered of this.#offers.values()) offered.turn = this.#options.random.float();
  }

  /** Returns the nodes that have validly offered to run the workload, best first. */
  order(): string[] {
    const candidates = Array.from(this.#offers.values(), ({ candidate }) => candidate);
    const turnOf = ({ id }: RankingValues) => this.#offers.get(id)!.turn;
    return this.#standings(candidates, (candidate) => this.#loadOf(candidate))
      .sort((a, b) => compareStandings(a, b) || turnOf(a) - turnOf(b)).map(({ id }) => id);
  }

  /**
   * Returns the error for a workload that no node has accepted. The error lists each node's reason, and
   * groups nodes with the same reason.
   */
  error(): RuntimeError {
    const { request, candidates } = this.#options;
    const action = `place "${request.name || request.imageRef}"`;
    const refusal = (reason: string) => cannot(action, "exhausted", reason, { tag: "unplaced" });
    if (request.node !== "" && !candidates.some((each) => isCalled(each, request.node))) {
      return refusal(`there is no node "${request.node}"`);
    }
    if (candidates.length === 0) return refusal("there is no node");
    const byReason = new Map<string, string[]>();
    for (const { id, name } of candidates.toSorted((a, b) => compareTexts(a.name, b.name))) {
      const isSilent = this.#asked.has(id) && !this.#offers.has(id);
      const reason = this.#refusals.get(id) ?? (isSilent ? "did not respond" : "was not asked");
      byReason.set(reason, [...byReason.get(reason) ?? [], name]);
    }
    let listed = 0;
    const parts: string[] = [];
    for (const [reason, names] of byReason) {
      const limit = Math.max(1, MAX_REASONS - listed);
      listed += Math.min(limit, names.length);
      parts.push(`${firstOf(names, limit)}: ${reason}`);
    }
    return refusal(`no node can run it (${parts.join("; ")})`);
  }

  /**
   * Checks whether a node is eligible, without querying it. Returns the reason if the node cannot run the workload, otherwise
   * undefined.
   */
  #refusalBefore(candidate: PlacementCandidate, exclusion: Exclusion | undefined): string | undefined {
    const { request, policy } = this.#options;
    if (request.node !== "" && !isCalled(candidate, request.node)) {
      return `the workload is restricted to node "${request.node}"`;
    }
    if (request.homeTie && request.homeTie.node !== candidate.name) return tieText(request.homeTie);
    if (exclusion !== undefined) return exclusion.reason;
    const ignored = candidate.isForeign ? ignoredByUpstream(request) : undefined;
    if (ignored !== undefined) return `it runs the upstream Go version, which would ignore "${ignored}"`;
    const judgement = policy?.judge(request, candidate, undefined);
    return judgement !== undefined && "refused" in judgement ? judgement.refused : undefined;
  }

  #unasked(): string[] {
    return this.eligible().filter((id) => !this.#asked.has(id));
  }

  /**
   * Selects `count` of the nodes that have not yet been asked whether they can run the workload: mostly the
   * best according to gossip, and some at random.
   */
  #preselect(count: number): string[] {
    const { random, answered } = this.#options;
    const ranked = this.#expectedStandings().filter(({ id }) => !this.#asked.has(id))
      .map((standing) => ({ ...standing, turn: answered?.has(standing.id) ? -1 : random.float() }))
      .sort((a, b) => compareStandings(a, b) || a.turn - b.turn).map(({ id }) => id);
    const chosen = ranked.splice(0, Math.ceil(count * (1 - ASKED_BY_CHANCE)));
    while (chosen.length < count) chosen.push(...ranked.splice(random.int(ranked.length), 1));
    return chosen;
  }

  /**
   * Returns the expected ranking values of all eligible nodes, based on gossip. Gossip does not say which
   * nodes have the image, so all count as having it.
   */
  #expectedStandings(): RankingValues[] {
    const candidates = this.#fit.filter(({ id }) => !this.#refusals.has(id));
    const standings = this.#standings(
      candidates,
      (candidate) => ({ ...this.#loadOf(candidate), hasImage: true }),
    );
    return standings.map((standing, at) =>
      this.#seemsFull(candidates[at]) ? { ...standing, required: Number.MIN_SAFE_INTEGER } : standing
    );
  }

  #seemsFull({ id, capacity }: PlacementCandidate): boolean {
    if (capacity === undefined || this.#offers.has(id)) return false;
    return capacity.milliCpus - capacity.usedMilliCpus < reservedMilliCpus(this.#options.request) ||
      capacity.memoryBytes - capacity.usedMemoryBytes < allocatedMib(this.#options.request) * MEBIBYTE;
  }

  #standings(
    candidates: readonly PlacementCandidate[],
    loadOf: (candidate: PlacementCandidate) => Load,
  ): RankingValues[] {
    const siblings = this.#options.siblings?.();
    const loads = candidates.map(loadOf);
    return this.#scores(candidates, loads).map((score, at) => {
      const { id } = candidates[at];
      return {
        id,
        required: this.#spreadPoints(candidates[at]),
        siblings: siblings?.get(id) ?? 0,
        policy: this.#policyPoints(id),
        score,
        workloads: loads[at].workloads,
      };
    });
  }

  /**
   * Compares two nodes by the placement criteria that matter more than load: spreading, the number of
   * the service's other replicas, and policy scores. Returns a negative number if `a` is better.
   */
  #comparePrecedence(a: string, b: string): number {
    const siblings = this.#options.siblings?.();
    return this.#spreadPoints(this.#byId.get(b)!) - this.#spreadPoints(this.#byId.get(a)!) ||
      (siblings?.get(a) ?? 0) - (siblings?.get(b) ?? 0) || this.#policyPoints(b) - this.#policyPoints(a);
  }

  #policyPoints(nodeId: string): number {
    const offered = this.#offers.get(nodeId);
    return offered ? policyPoints(offered.policyScore) : this.#expectedPoints(this.#byId.get(nodeId)!);
  }

  #spreadPoints(candidate: PlacementCandidate): number {
    return this.#options.request.spread === "" ? 0 : WEIGHT.spread * this.#groupSize(candidate);
  }

  #previousNodePoints({ id }: PlacementCandidate): number {
    return id === this.#options.previousNodeId ? WEIGHT.previousNode : 0;
  }

  /**
   * Estimates how suitable a node is before it has said whether it can run the workload. Returns its weighted
   * policy score, plus a bonus if it ran the replica that is being replaced.
   */
  #preference(candidate: PlacementCandidate): number {
    return this.#expectedPoints(candidate) + this.#previousNodePoints(candidate);
  }

  #expectedPoints(candidate: PlacementCandidate): number {
    const { request, policy } = this.#options;
    const judgement = policy?.judge(request, candidate, undefined);
    return judgement !== undefined && "score" in judgement ? policyPoints(judgement.score) : 0;
  }

  /**
   * Returns each node's score for its load: free memory, workloads with the same image, and presence of the
   * image.
   */
  #scores(candidates: readonly PlacementCandidate[], loads: readonly Load[]): number[] {
    const mostSame = Math.max(1, ...loads.map(({ sameImage }) => sameImage));
    const mostFreeBytes = Math.max(1, ...loads.map(({ freeBytes }) => freeBytes));
    // Find the lowest number of workloads on any node. Leave out nodes that run the upstream Go
    // implementation, which report no free memory. They are unlikely to be chosen, so their low workload
    // counts must not lower the scores of the other nodes.
    const fewest = Math.min(
      ...loads.filter(({ freeBytes }) => freeBytes > 0).map(({ workloads }) => workloads),
    );
    return candidates.map((candidate, at) => {
      const { workloads, sameImage, hasImage, freeBytes, unclaimedBytes } = loads[at];
      const totalBytes = Number(candidate.capacity?.memoryBytes ?? mostFreeBytes);
      const freeShare = Math.min(1, Math.max(0, (unclaimedBytes - this.#wantedBytes()) / totalBytes));
      const missingShare = candidate.capacity === undefined
        ? 0
        : Math.max(0, 1 - freeBytes / Math.min(totalBytes, this.#wantedBytes()));
      return WEIGHT.freeMemory * Math.round(freeShare / MEMORY_STEP) * MEMORY_STEP +
        WEIGHT.missingMemory * Math.round(missingShare / MEMORY_STEP) * MEMORY_STEP +
        WEIGHT.sameImage * (sameImage / mostSame) +
        (hasImage && workloads <= fewest + MAX_LEAD ? WEIGHT.imagePresent : 0) +
        this.#previousNodePoints(candidate);
    });
  }

  #loadOf(candidate: PlacementCandidate): Load {
    const offer = this.#offers.get(candidate.id)?.offer;
    const workloads = this.workloadsOf(candidate.id);
    const added = workloads - (offer ?? candidate).workloads;
    const sameImage = (offer ?? candidate).sameImage + added;
    const { memoryBytes = 0n, usedMemoryBytes = 0n } = candidate.capacity ?? {};
    const freeBytes = Number(offer?.freeMemoryBytes ?? memoryBytes - usedMemoryBytes);
    return {
      workloads,
      sameImage,
      // Count the image as present if another workload like this one is being started on the node, because
      // that start pulls it.
      hasImage: offer !== undefined && (offer.imagePresent || added > 0),
      freeBytes: freeBytes - added * this.#wantedBytes(),
      unclaimedBytes: Number(offer?.unclaimedMemoryBytes ?? freeBytes) - added * this.#wantedBytes(),
    };
  }

  /**
   * Returns the number of workloads with the requested image in the candidate's spread group. The group consists of all nodes with
   * the same value of the spread tag.
   */
  #groupSize(candidate: PlacementCandidate): number {
    const { request: { spread }, candidates } = this.#options;
    const sameImage = (each: PlacementCandidate) => this.#loadOf(each).sameImage;
    if (spread === "node") return sameImage(candidate);
    const value = candidate.tags[spread];
    let sum = 0;
    for (const other of candidates) if (other.tags[spread] === value) sum += sameImage(other);
    return sum;
  }

  #wantedBytes(): number {
    return claimedBytes(memorySpecOf(this.#options.request));
  }
}

/** Compares two nodes by the ranking criteria. Returns a negative number if `a` is better. */
function compareStandings(a: RankingValues, b: RankingValues): number {
  return b.required - a.required || a.siblings - b.siblings || b.policy - a.policy || b.score - a.score ||
    a.workloads - b.workloads;
}

function policyPoints(score: number): number {
  return WEIGHT.policy * Math.round(score / POLICY_STEP) * POLICY_STEP;
}

function isCalled({ id, name }: { id: string; name: string }, text: string): boolean {
  return id === text || name === text;
}

/** Returns the candidates for a workload's placement, with their properties as known by gossip. */
export function placementCandidates(
  core: { nodes(): NodeSummary[]; list(): ListedInstance[] },
  request: VmSpawnRequest,
): PlacementCandidate[] {
  const { imageRef, node } = request;
  const suitsUpstream = ignoredByUpstream(request) === undefined;
  const sameImage = new Map<string, number>();
  const workloads = new Map<string, number>();
  for (const { nodeId, isLive, workload } of core.list()) {
    if (!isLive || hasEnded(workload)) continue;
    workloads.set(nodeId, (workloads.get(nodeId) ?? 0) + 1);
    if (workload.sourceRequest?.imageRef !== imageRef) continue;
    sameImage.set(nodeId, (sameImage.get(nodeId) ?? 0) + 1);
  }
  return core.nodes()
    // A Go node that the request names stays a candidate, so that the error says why it cannot run the workload.
    .filter((each) =>
      couldTake(each, node) && (suitsUpstream || each.kind === "hypercore" || isCalled(each, node))
    )
    .map(({ id, name, kind, member, header }) => ({
      id,
      name,
      isForeign: kind === "foreign",
      tags: { ...member?.tags, ...header?.tags },
      cordoned: header?.cordoned ?? false,
      capacity: header?.capacity,
      sameImage: sameImage.get(id) ?? 0,
      workloads: workloads.get(id) ?? 0,
    }));
}

/**
 * Reports whether a node is a placement candidate. A member that does not run Hypercore and has published no state may be a stock
 * Serf agent, which runs no workloads. Such a member is a candidate only if `wanted` is its name or id.
 */
export function couldTake({ id, name, isSelf, life, kind, header }: NodeSummary, wanted = ""): boolean {
  if (isSelf) return true;
  if (life !== "live") return false;
  return kind === "hypercore" || header !== undefined || wanted === name || wanted === id;
}
