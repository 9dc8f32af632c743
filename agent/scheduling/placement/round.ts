import type { Random } from "../../../gossip/mod.ts";
import type { Offer, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf, RuntimeError, wrapError } from "../../../runtime/lib/errors.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import { MAX_ASKED } from "../../cluster/core/limits.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { REMEDIES } from "../../spec/limits.ts";
import { allocatedBytes } from "../../spec/resources.ts";
import { hasData } from "../../spec/directories.ts";
import { parseSpawn } from "../../spec/mod.ts";
import type { ServiceGroups } from "../../spec/service_groups.ts";
import { tagOf } from "../../../runtime/lib/error_tags.ts";
import type { JudgedRequest } from "./cluster_policies.ts";
import type { LocalNode, LocalStart } from "./local_node.ts";
import { OfferRanking, type PlacementCandidate } from "./offer_ranking.ts";
import { askForOffers, CALL_WAIT_MS } from "./offers.ts";
import { SharedOffers } from "./shared_offers.ts";
import type { Spread } from "./spreading.ts";
import { withoutVolumes } from "./volume_nodes.ts";
import type { KnownCounts } from "./workload_counts.ts";

/**
 * Timeout for the nodes to say whether they can run a workload, in milliseconds. The wait ends earlier once
 * enough nodes have responded.
 */
export const OFFER_WAIT_MS = 400;
/**
 * Timeouts of the retries for nodes that did not say in time whether they can run a workload, in
 * milliseconds. Retries happen only if no other node accepts the workload, or if all accepting nodes have
 * more replicas of the service or more workloads.
 */
export const ASK_AGAIN_MS: readonly number[] = [1_000, 4_000];
/** Timeouts of the further retries before a patient placement fails, in milliseconds. */
const PATIENT_RETRIES_MS: readonly number[] = [4_000, 4_000];
/**
 * A node rejects a request to start a workload if it has more workloads than the requesting node assumed,
 * because another node may then be a better choice. After every this many rejections, the requesting node
 * accepts one more unexpected workload on that node. This limits the retries while many nodes are placing
 * workloads at once.
 */
const CROWDED_PER_SLACK = 3;

/**
 * Codes of the errors with which a registry rejects an image pull. After such an error, the placement still
 * tries the nodes that already have the image.
 */
export const NO_IMAGE: readonly RuntimeError["code"][] = ["not-found", "unauthenticated"];

interface RoundContext {
  nodeId: string;
  local: Pick<LocalNode, "offer">;
  membership: Pick<SerfMember, "ask" | "members">;
  network: Pick<PeerNetwork, "peer">;
  random: Random;
}

export interface RoundOptions {
  signal?: AbortSignal;
  exclude?: ReadonlySet<string>;
  to?: string;
  previousNodeId?: string;
  dataFrom?: string;
  lostNodeId?: string;
  /** Whether the workload's volumes have yet to be moved to the chosen node. */
  isFollowing?: boolean;
  isSure?: boolean;
  /** Whether to ask unresponsive nodes for longer, if no other node accepts the workload. */
  isPatient?: boolean;
  spread?: Spread;
  counts?: KnownCounts;
  /** Id of the workload; absent if it will not be started. */
  id?: string;
}

/**
 * Placement of one workload. Collects the nodes' offers to run it, and returns the nodes to try, in order of
 * preference.
 */
export class Round {
  readonly offers = new Map<string, Offer | undefined>();
  readonly isAlone: boolean;
  /**
   * The conditions under which the chosen node may start the workload, such as a maximum number of workloads.
   * They are sent with the start request, and apply to the node that {@linkcode next} returned last.
   */
  conditions: Pick<LocalStart, "siblings" | "maxWorkloads"> = {};
  readonly #spread: Spread | undefined;
  readonly #shared: SharedOffers;
  readonly #counts: KnownCounts | undefined;
  /**
   * How many times to ask an unresponsive node again whether it can run the workload. This applies only if
   * the node has fewer workloads than the nodes that have responded, so that the cluster stays balanced.
   * Replicas and workloads with data get the most retries, unless they are moving or failing over.
   */
  readonly #timesForBalance: number;
  readonly #context: RoundContext;
  readonly #judged: JudgedRequest;
  /**
   * The spawn request that is sent to nodes to ask whether they can run the workload. If the placement has a
   * target node, the `node` field contains that node's id.
   */
  readonly #question: VmSpawnRequest;
  readonly #signal: AbortSignal | undefined;
  readonly #ranking: OfferRanking;
  readonly #names: ReadonlyMap<string, string>;
  /**
   * Whether the workload will definitely be started on the selected node. False for a dry run and for a
   * takeover of volumes. If true and this node is the only candidate, the node is not first asked whether it
   * can run the workload, because the start makes the same checks.
   */
  readonly #isSure: boolean;
  /** Error with which this node refused the workload; thrown unchanged if there is no other candidate. */
  #ownRefusal: unknown;
  /** Error with which a registry has rejected the pull. Only nodes that have the image are tried from then on. */
  #pullRefusal: RuntimeError | undefined;
  readonly #tried = new Set<string>();
  /** How often this placement has retried nodes that did not respond. */
  #timesAgain = 0;
  /** Timeouts of the retries that are left once those of {@linkcode ASK_AGAIN_MS} are used up, in milliseconds. */
  readonly #patientRetriesMs: number[];
  #timesCrowded = 0;
  /**
   * Id of a node on which to retry starting the workload. The node rejected the start because it had more
   * workloads than this placement assumed. The additional workloads came from placements that began later,
   * but reached the node first.
   */
  #overtakenOn: string | undefined;

  constructor(
    context: RoundContext,
    judged: JudgedRequest,
    options: RoundOptions & { candidates: readonly PlacementCandidate[]; isAlone: boolean },
  ) {
    const { candidates, isAlone, to, previousNodeId } = options;
    const { request, policy } = judged;
    this.isAlone = isAlone;
    // In a failover of volumes, always ask a node whether it can run the workload before starting it there,
    // even if it is the only candidate. A start request takes over the volumes before the node checks the
    // workload. That takeover cannot be undone, and stops an instance that may still be serving.
    this.#isSure = options.isSure === true && options.lostNodeId === undefined;
    this.#patientRetriesMs = options.isPatient ? [...PATIENT_RETRIES_MS] : [];
    this.#context = context;
    this.#spread = options.spread;
    this.#shared = options.spread?.shared ?? new SharedOffers();
    this.#counts = options.counts;
    const isLasting = request.replica !== undefined || hasData(request);
    const isUrgent = options.exclude !== undefined || options.lostNodeId !== undefined;
    this.#timesForBalance = isLasting && !isUrgent ? ASK_AGAIN_MS.length : 1;
    this.#judged = judged;
    const isElsewhere = options.isFollowing || (options.dataFrom ?? options.lostNodeId) !== undefined;
    const checked = isElsewhere ? withoutVolumes(request) : request;
    const question = options.id === undefined ? checked : { ...checked, workloadId: options.id };
    this.#question = to === undefined ? question : { ...question, node: to };
    this.#signal = options.signal;
    this.#names = new Map(candidates.map(({ id, name }) => [id, name]));
    try {
      const { random } = context;
      const ranking = { candidates, policy, previousNodeId, siblings: options.spread?.counts, random };
      const answered = { has: (id: string) => id === context.nodeId || this.#shared.offers.has(id) };
      const known = { least: options.counts?.least, waiting: options.spread?.waiting, answered };
      this.#ranking = new OfferRanking({ ...ranking, ...known, request: this.#question });
    } catch (error) {
      throw wrapError(error, "invalid", { isWhole: true });
    }
  }

  /** Spawn request to send to the selected node. */
  get request(): VmSpawnRequest {
    return this.#judged.request;
  }

  /**
   * Call this when a node was chosen for the workload. Logs the policies that the node violates, but that
   * only warn rather than forbid.
   */
  chosen(nodeId: string): void {
    this.#judged.chosen?.(nodeId);
  }

  nameOf(nodeId: string): string {
    return this.#names.get(nodeId) ?? nodeId;
  }

  /**
   * Handles a failed start. If the registry rejected the pull, excludes all nodes without the image, because their pulls would be
   * rejected as well. Returns false for other errors, or if no untried node has the image.
   */
  async onlyWithImage(error: unknown): Promise<boolean> {
    if (!(error instanceof RuntimeError && NO_IMAGE.includes(error.code))) return false;
    this.#pullRefusal = error;
    const untried = () => [...this.offers].filter(([nodeId]) => !this.#tried.has(nodeId));
    for (const [nodeId, offer] of untried()) if (!offer?.imagePresent) this.failed(nodeId, error);
    await this.askMany();
    while (!untried().some(([, offer]) => offer?.imagePresent)) {
      const silent = this.#ranking.silent();
      if (!this.#mayAskAgain(silent)) return false;
      await this.#askAgain(silent);
    }
    return true;
  }

  /**
   * After a failed start, asks many more nodes whether they can run the workload. The registry may be down,
   * and only a node's answer reveals that it already has the image.
   */
  async askMany(): Promise<void> {
    const further: string[] = [];
    while (this.#ranking.askedCount < MAX_ASKED) {
      const round = this.#ranking.ask();
      if (round.length === 0) break;
      further.push(...round);
    }
    if (further.length > 0) await this.#askFirst(further);
  }

  /**
   * Handles a node's refusal to start the workload because it had more workloads or replicas than this
   * placement assumed (`conditions`). Updates the node's ranking and returns true, so that the placement
   * retries. Returns false for other errors.
   */
  handleLimitRejection(nodeId: string, error: unknown): boolean {
    if (!(error instanceof RuntimeError && error.code === "conflict")) return false;
    const { siblings, maxWorkloads } = this.conditions;
    if (maxWorkloads !== undefined && tagOf(error) === "offer-outdated") {
      // The chosen node rejected the start, because it has more workloads than when it offered to run this
      // one. The cause may be other placements by the local node that began later but arrived first. Those
      // have already assumed that this workload runs there, so retry the same node once with a higher limit
      // instead of choosing again.
      const others = this.#counts!.least.get(nodeId)! - 1;
      if (this.#timesCrowded++ === 0 && others > maxWorkloads) {
        this.conditions = { siblings, maxWorkloads: others };
        this.#overtakenOn = nodeId;
        return true;
      }
      this.#counts!.raise(nodeId, maxWorkloads + 1);
    } else if (siblings === undefined || !this.#spread!.exceeded(nodeId, siblings)) return false;
    this.#tried.delete(nodeId);
    this.#ranking.reconsider(nodeId);
    return true;
  }

  failed(nodeId: string, error: unknown): void {
    this.#ranking.refused(nodeId, reasonOf(error));
  }

  /**
   * Returns the nodes that may run the workload and have not rejected it, without asking any. If there are
   * none, throws the same error as {@linkcode next}.
   */
  eligible(): string[] {
    const ids = this.#ranking.eligible();
    if (ids.length === 0) throw this.#ranking.error();
    return ids;
  }

  /**
   * Returns how strongly the placement policies prefer a node. A higher number means a stronger preference.
   */
  preferenceOf(nodeId: string): number {
    return this.#ranking.preferenceOf(nodeId);
  }

  /** Returns the next node on which to try to start the workload. Throws if there is none left. */
  async next(): Promise<string> {
    const overtakenOn = this.#overtakenOn;
    this.#overtakenOn = undefined;
    if (overtakenOn !== undefined) return overtakenOn;
    for (;;) {
      if (this.#spread?.isFollower || this.offers.size > 0) await this.#spread?.turn;
      if (this.#pullRefusal === undefined && this.#ranking.hasBetterUnasked) {
        await this.#askFirst(this.#ranking.ask());
        continue;
      }
      const emptier = this.#timesAgain < this.#timesForBalance
        ? this.#ranking.silentWithFewerWorkloads().filter((id) =>
          this.#shared.retriesOf(id) < this.#timesForBalance
        )
        : [];
      const better = [...this.#ranking.silentWithFewerSiblings(), ...emptier];
      if (this.#mayAskAgain(better)) {
        await this.#askAgain(better);
        continue;
      }
      const nodeId = this.#ranking.next();
      if (nodeId !== undefined) {
        if (this.#rejectIfFull(nodeId)) continue;
        this.#choose(nodeId);
        return nodeId;
      }
      const asked = this.#ranking.ask();
      const silent = asked.length === 0 ? this.#ranking.silent() : [];
      if (this.#mayAskAgain(silent)) {
        await this.#askAgain(silent);
        continue;
      }
      if (silent.length > 0 && this.#patientRetriesMs.length > 0) {
        await this.#ask(new Set(silent), this.#patientRetriesMs.shift()!);
        continue;
      }
      if (asked.length === 0) {
        if (this.isAlone && this.#ownRefusal !== undefined) throw this.#ownRefusal;
        throw this.#ranking.error();
      }
      if (this.isAlone && this.#isSure) {
        if (this.#rejectIfFull(asked[0])) continue;
        this.#spread?.choose(asked[0]);
        return asked[0];
      }
      await this.#askFirst(asked);
    }
  }

  /**
   * Collects the nodes' offers to run the workload. First reuses the offers that they have made for an
   * identical replica, and asks the remaining nodes only if none of those is good enough.
   */
  async #askFirst(asked: readonly string[]): Promise<void> {
    const { offers } = this.#shared;
    const known = asked.filter((id) => offers.has(id));
    for (const id of known) this.#offered(id, offers.get(id));
    if (known.length > 0 && this.#ranking.isGoodEnough) return;
    await this.#ask(
      new Set(asked.filter((id) => !offers.has(id) && !this.#isUnresponsive(id))),
      OFFER_WAIT_MS,
    );
  }

  /**
   * Returns whether a node has failed to respond to all attempts to ask whether it can run this workload.
   * Attempts made for an identical replica count too.
   */
  #isUnresponsive(nodeId: string): boolean {
    return this.#shared.retriesOf(nodeId) >= ASK_AGAIN_MS.length;
  }

  /** Rejects a node that may get no further replica of the service, and returns whether it did. */
  #rejectIfFull(nodeId: string): boolean {
    const reason = this.#spread?.refusal(nodeId);
    if (reason !== undefined) this.#ranking.refused(nodeId, reason);
    return reason !== undefined;
  }

  #choose(nodeId: string): void {
    this.#tried.add(nodeId);
    const workloads = this.#ranking.workloadsOf(nodeId);
    const maxWorkloads = this.#counts !== undefined && this.#ranking.hasAlternative(nodeId)
      ? workloads + Math.floor(this.#timesCrowded / CROWDED_PER_SLACK)
      : undefined;
    this.conditions = { siblings: this.#spread?.choose(nodeId), maxWorkloads };
    this.#counts?.raise(nodeId, workloads + 1);
  }

  #mayAskAgain(silent: readonly string[]): boolean {
    return silent.some((id) => !this.#isUnresponsive(id)) && this.#timesAgain < ASK_AGAIN_MS.length;
  }

  async #askAgain(silent: readonly string[]): Promise<void> {
    await this.#ask(new Set(silent), ASK_AGAIN_MS[this.#timesAgain++]);
    for (const id of this.#ranking.silent()) {
      if (silent.includes(id)) this.#shared.ignored(id, this.#timesAgain);
    }
  }

  async #ask(asked: ReadonlySet<string>, timeoutMs: number): Promise<void> {
    const { nodeId: selfId, local, membership, network } = this.#context;
    const ranking = this.#ranking;
    const own = asked.has(selfId)
      ? local.offer(this.#question).then(
        ({ offer }) => this.#offered(selfId, offer),
        (error) => {
          this.#ownRefusal = error;
          this.failed(selfId, error);
        },
      )
      : Promise.resolve();
    const members = [...membership.members().values()].filter(({ id, status }) => {
      return id !== selfId && status === "alive" && asked.has(id);
    });
    // Limit the wait for this node's own answer on whether it can run the workload. Its container runtime may
    // hang, which must not keep the workload from starting on another node.
    using patience = new AbortScope([], { timeoutMs: members.length > 0 ? CALL_WAIT_MS : Infinity });
    await Promise.all([
      untilAborted(own, patience.signal).catch(() => {}), // Wait for this node's own answer on whether it can run the workload (`own`), but continue without it after the timeout. `own` never rejects, so this `catch` hides only the timeout.
      askForOffers(membership, this.#question, {
        members,
        timeoutMs,
        signal: this.#signal,
        call: ({ id }, request, signal) => network.peer(id).offer(request, { signal }),
        onAnswer: (answer) => {
          if (answer.kind === "offer") this.#offered(answer.member.id, answer.offer);
          else ranking.refused(answer.member.id, answer.reason);
          if (ranking.isSettled) return "settled";
          return ranking.isGoodEnough ? "enough" : "open";
        },
      }),
    ]);
    this.#signal?.throwIfAborted();
  }

  #offered(nodeId: string, offer: Offer | undefined): void {
    this.offers.set(nodeId, offer);
    this.#shared.offers.set(nodeId, offer);
    if (this.#pullRefusal !== undefined && !offer?.imagePresent) this.failed(nodeId, this.#pullRefusal);
    else this.#ranking.offered(nodeId, offer);
  }
}

export interface GroupCapacityOptions {
  /** The spawn requests of the other workloads that must run on the same node. */
  companions: readonly VmSpawnRequest[];
  /**
   * Whether the chosen node must have capacity for all workloads that must run together. If false, nodes
   * without that capacity are tried last instead of being rejected.
   */
  isRequired: boolean;
  /**
   * Returns a node's offer to run a workload whose volumes it does not have yet. Throws if the node would
   * refuse the workload.
   */
  offer(request: VmSpawnRequest, nodeId: string): Promise<Offer | undefined>;
  signal?: AbortSignal;
}

/**
 * Chooses the node for the first workload of a group, taking into account that the other members must run on
 * the same node.
 */
export class GroupCapacity {
  readonly #round: Round;
  readonly #options: GroupCapacityOptions;
  readonly #postponed: string[] = [];

  constructor(round: Round, options: GroupCapacityOptions) {
    this.#round = round;
    this.#options = options;
  }

  /**
   * Returns the next node to try, like {@linkcode Round.next}, but prefers a node that would also accept the
   * other workloads that must run on the same node.
   */
  async next(): Promise<string> {
    const round = this.#round;
    const { isRequired, signal } = this.#options;
    for (;;) {
      let nodeId: string;
      try {
        nodeId = await round.next();
      } catch (error) {
        if (signal?.aborted || this.#postponed.length === 0) throw error;
        round.conditions = {};
        return this.#postponed.shift()!;
      }
      try {
        await this.#requireSpace(nodeId);
        return nodeId;
      } catch (error) {
        signal?.throwIfAborted();
        if (round.isAlone && isRequired) throw error;
        if (round.isAlone) return nodeId;
        round.failed(nodeId, error);
        if (!isRequired) this.#postponed.push(nodeId);
      }
    }
  }

  async #requireSpace(nodeId: string): Promise<void> {
    const { companions, offer } = this.#options;
    const services = new Map(companions.map((request) => [request.replica?.service, request]));
    const [capacity] = await Promise.all(
      Array.from(services, ([service, request]) =>
        offer(request, nodeId).catch((cause) => {
          throw refusal(`service "${service}" shares its volumes: ${reasonOf(cause)}`);
        })),
    );
    if (capacity === undefined) return;
    const specs = [this.#round.request, ...companions].map((request) =>
      parseSpawn(request, { nodeName: request.node, reservedPorts: new Set() })
    );
    const milliCpus = specs.reduce((sum, spec) => sum + spec.reservedMilliCpus, 0);
    const memoryBytes = specs.reduce((sum, spec) => sum + allocatedBytes(spec), 0);
    if (milliCpus <= capacity.freeMilliCpus && memoryBytes <= capacity.freeMemoryBytes) return;
    const amounts = (cpu: number, bytes: number) =>
      `${cpu / 1000} vCPUs and ${Math.floor(bytes / 2 ** 20)} MiB`;
    const left = amounts(capacity.freeMilliCpus, Number(capacity.freeMemoryBytes));
    const remedy = milliCpus > capacity.freeMilliCpus ? REMEDIES.milliCpus : REMEDIES.memoryBytes;
    throw refusal(
      `the services that share volumes need ${amounts(milliCpus, memoryBytes)}, ${left} are left; ${remedy}`,
    );
  }
}

/**
 * Returns spawn requests for the other replicas that must run on the same node as this replica. They include
 * jobs that may already have completed.
 */
export function plannedGroupMembers({ replica }: VmSpawnRequest, groups: ServiceGroups): VmSpawnRequest[] {
  if (replica === undefined) return [];
  return groups.groupOf(replica).services.flatMap(({ name: service, template, replicas, isDisabled }) => {
    const length = isDisabled ? 0 : (replicas || 1) - Number(service === replica.service);
    return Array.from({ length }, () => ({ ...template, replica: { ...replica, service } }));
  });
}

function refusal(reason: string): RuntimeError {
  return cannot("run the services together", "exhausted", reason);
}
