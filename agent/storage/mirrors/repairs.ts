import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { type PassOptions, PeerError } from "../../../runtime/mirror/contract.ts";
import {
  copiesOf,
  isInSyncOn,
  isSingleImage,
  minCopiesOf,
  mirrorsInSync,
} from "../volumes/core/mirroring.ts";
import type { MirrorCopy, Register } from "../volumes/core/register.ts";
import { DEFAULT_MIN_COPIES } from "../volumes/core/spare.ts";
import { randomId } from "../volumes/vote_store.ts";
import { type MirrorContext, refusal } from "./context.ts";
import {
  type Candidate,
  type CopyChange,
  leaderOf,
  nextChange,
  type PlacementView,
  verdictOf,
} from "./core/copy_plan.ts";
import { isDisputed } from "./core/disputes.ts";
import { SPARE_HEADROOM } from "./core/spare_steps.ts";
import { addCopy, amend, beginMirroring, recordComparison } from "./core/steps.ts";
import type { MirroredGroup } from "./eligible_nodes.ts";
import type { VolumeMount } from "./volume_mount.ts";

/** Maximum rate at which a comparison of copies reads data, in bytes per second. */
const BYTES_PER_SECOND = 64 << 20;
/**
 * Maximum rate at which a resync sends data, in bytes per second. Below this limit, the transfer adapts to
 * the link.
 */
export const RESYNC_BYTES_PER_SECOND = 256 << 20;
/**
 * How long a volume's copy can be unreachable, or fail to resync, before it is replaced by a new copy on
 * another node, in milliseconds.
 */
export const REPLACE_MS = 600_000;
/**
 * How long the source or destination of a move keeps a copy beyond the configured number, in milliseconds.
 */
export const MOVE_PEER_MS = 120_000;
/** Initial and maximum delay after a failed repair, in milliseconds. */
const [RETRY_MS, MAX_RETRY_MS] = [1_000, 30_000];
/** Number of failed repairs after which a caller stops waiting for the volume to have all its copies. */
const MAX_FAILURES = 3;
/** If a resync has advanced by this many bytes, its earlier failures no longer count. */
const HEADWAY_BYTES = 256 << 20;
const POLL_MS = 100;
/**
 * Minimum interval between reviews of where a healthy volume's copies are placed, in milliseconds. Each
 * review looks at all nodes and volumes.
 */
const REVIEW_MS = 2_500;
/**
 * `ASKED_AT_ONCE` is the number of nodes that are asked concurrently whether they could run a volume's
 * workloads. `MAX_ROUNDS` limits the number of such rounds for one change.
 */
const [ASKED_AT_ONCE, MAX_ROUNDS] = [4, 8];
/** Key under which failures of adding and removing copies are recorded. */
const PLACEMENT = "placement";

/**
 * The next change to a volume's list of copies, based on what is known so far about the nodes and about the
 * volumes that fail over with it.
 */
interface Plan {
  change: CopyChange | undefined;
  group: MirroredGroup;
  /**
   * Whether the change adds a copy on a freely chosen node. False if a move, or the placement of the volumes
   * that fail over with this one, determines the node.
   */
  isChoice: boolean;
}

/**
 * The node to which or from which a volume is being moved. That node may keep a copy of the volume in
 * addition to the wanted number of copies.
 */
interface MovePeer {
  nodeId: string;
  /**
   * The node's role in the move of the volume: the volume leaves the `source` and goes to the `destination`.
   * The destination is called `successor` once the volume's workloads have been stopped for the move.
   */
  role: "source" | "destination" | "successor";
  untilMs: number;
}

/**
 * Keeps the wanted number of a mounted volume's copies in sync. It adds, resyncs, compares and removes
 * copies.
 */
export class Repairs {
  /** Progress of each resyncing copy from 0 to 1, by copy id. */
  readonly progress = new Map<string, number>();
  readonly #context: MirrorContext;
  readonly #mount: VolumeMount;
  /**
   * Since when each copy of the volume has been out of sync, by copy id. All times in this class are
   * monotonic, in milliseconds.
   */
  readonly #behindMs = new Map<string, number>();
  /** Ids of the volume's copies whose disk image file is missing on their node. */
  readonly #missing = new Set<string>();
  /**
   * Ids of the mirrors that differed in the latest comparison while all other copies agreed with each other.
   * These mirrors stay marked as possibly damaged, but the primary's copy is trusted.
   */
  #outvoted: string[] = [];
  /**
   * Allows one comparison of the copies at a time. A comparison marks differing mirrors as disputed before it
   * has decided which copy is wrong, and a second comparison would mistake those marks for old, unresolved
   * damage.
   */
  readonly #comparing = new Semaphore(1);
  #movePeer: MovePeer | undefined;
  #reviewMs = 0;
  /**
   * The best progress that a failed resync has made, by the id of the volume copy. It is measured as the
   * number of bytes that were still to be sent.
   */
  readonly #leastLeft = new Map<string, number>();
  /** Resyncs in progress, by copy id. */
  readonly #resyncs = new Map<string, Promise<void>>();
  /**
   * The failed repairs of this volume's mirrors. The key is the id of the mirror's copy, or {@linkcode
   * PLACEMENT} if placing a new mirror has failed.
   */
  readonly #failures = new Map<string, { reason: string; count: number; retryMs: number }>();
  readonly #pace = {
    bytesPerSecond: BYTES_PER_SECOND,
    isPaused: () => this.#context.takeoverQueue.pausesRepairs(performance.now()),
  };

  constructor(context: MirrorContext, mount: VolumeMount) {
    this.#context = context;
    this.#mount = mount;
  }

  /** Why the latest repairs of the volume's mirrors failed. Undefined if none failed. */
  get problem(): string | undefined {
    return Array.from(this.#failures.values(), ({ reason }) => reason).join("; ") || undefined;
  }

  /** The id of the node to which or from which the volume is being moved, if any. */
  get movePeerId(): string | undefined {
    return performance.now() < (this.#movePeer?.untilMs ?? 0)
      ? this.#movePeer!.nodeId
      : this.#otherNodeOfMove();
  }

  /**
   * For the next {@linkcode MOVE_PEER_MS} milliseconds, allows the source or destination node of a move to
   * keep a copy of the volume, even if the volume then has more copies than configured.
   */
  keepCopyOn(nodeId: string, role: MovePeer["role"]): void {
    this.#movePeer = { nodeId, role, untilMs: performance.now() + MOVE_PEER_MS };
  }

  /**
   * Lets the destination node of a move have a copy of the volume beyond the configured number. This lasts
   * until the result is disposed, and for {@linkcode MOVE_PEER_MS} after that.
   */
  pinCopyOn(nodeId: string, role: "destination" | "successor"): Disposable {
    const pinned = this.#movePeer = { nodeId, role, untilMs: Infinity };
    return {
      [Symbol.dispose]: () => {
        if (this.#movePeer === pinned) this.keepCopyOn(nodeId, "destination");
      },
    };
  }

  /**
   * Resolves once the volume's copy on the node `movePeer` is in sync. Without `movePeer`, resolves once the
   * volume has its configured number of in-sync copies, or has `minCopies` and lacks the others only because nodes
   * are away. Throws if the repairs keep failing.
   */
  async complete(
    { movePeer, minCopies = DEFAULT_MIN_COPIES, signal }: {
      movePeer?: string;
      minCopies?: number;
      signal?: AbortSignal;
    },
  ): Promise<void> {
    const { nodes } = this.#context;
    this.#resetBackoff();
    for (;;) {
      const { value, name } = this.#mount;
      const reachable = copiesOf(value).filter(({ nodeId }) => nodes.canStore(nodeId));
      const { wanted, copies } = value.mirroring!;
      if (movePeer === undefined ? mirrorsInSync(value).length + 1 >= wanted : isInSyncOn(value, movePeer)) {
        return;
      }
      const isAwaiting = movePeer === undefined && copies.length >= wanted && reachable.length < wanted;
      const lacksNodes = movePeer === undefined && this.#failures.has(PLACEMENT) &&
        reachable.length + nodes.awayCount() >= wanted;
      const hasEnough = reachable.length >= minCopies && reachable.every(({ isInSync }) => isInSync);
      if ((isAwaiting || lacksNodes) && hasEnough) return;
      const awaited = copies.find(({ nodeId }) => nodeId === movePeer)?.id ?? PLACEMENT;
      if (this.#awaitsStop(awaited)) return;
      if (movePeer !== undefined && this.#movePeer?.nodeId !== movePeer) {
        throw refusal(name, { action: "move", reason: "another move has begun" });
      }
      const keepsFailing = this.#failures.entries().some(([key, { count }]) =>
        count >= MAX_FAILURES && (movePeer === undefined ? this.progress.size === 0 : key === awaited)
      );
      if ((isAwaiting && reachable.length < minCopies) || keepsFailing) {
        const faults = copies.filter((copy) => !reachable.includes(copy))
          .map(({ nodeId, nodeName }) => `${nodeName}: ${nodes.faultOf(nodeId)}`);
        const reason = faults.concat(this.problem ?? []).join("; ");
        throw refusal(name, {
          action: "synchronize the copies of",
          reason: `${reason}; its node keeps trying`,
        });
      }
      this.#mount.slowMirrors.hurry();
      using scope = this.#mount.whileOpen(signal);
      await sleep(POLL_MS, scope.signal);
    }
  }

  /**
   * Performs the repairs of a mirrored volume that are due, such as adding, removing and resyncing copies.
   * Resyncs continue in the background. Calls must not overlap. Never throws.
   */
  async run(): Promise<void> {
    // After a move, drop the copy on the source node once the workloads run here. A volume that is not meant
    // to have mirrors must not depend on that node, which may be shut down next.
    if (
      this.#movePeer?.role === "source" && isSingleImage(this.#mount.value) &&
      this.#groupUsers().some(({ phase }) => isOneOf(phase, ["running", "sleeping", "stopped"]))
    ) {
      this.#movePeer = undefined;
    }
    if (this.#isComplete && performance.now() < this.#reviewMs) return;
    this.#reviewMs = performance.now() + REVIEW_MS;
    await this.#attempt(undefined, () => this.#changeCopies());
    const behind = copiesOf(this.#mount.value).filter(({ isInSync, nodeId }) =>
      !isInSync && this.#context.nodes.canStore(nodeId)
    );
    for (const key of this.#failures.keys()) {
      if (key !== PLACEMENT && !behind.some(({ id }) => id === key)) this.#failures.delete(key);
    }
    for (const id of this.#leastLeft.keys()) if (!this.#failures.has(id)) this.#leastLeft.delete(id);
    if (!this.#hasEnoughMirrors) this.#mount.slowMirrors.hurry();
    for (const copy of behind.filter(({ id }) => !this.#resyncs.has(id))) {
      if (this.#mount.slowMirrors.isSlow(copy, performance.now())) continue;
      const resync = this.#attempt(copy, () => this.#resync(copy));
      this.#resyncs.set(copy.id, resync.finally(() => this.#resyncs.delete(copy.id)));
    }
  }

  /** Resolves once the running resyncs have ended. An unmount, or a stop of the agent, ends them. */
  async settled(): Promise<void> {
    await Promise.all(this.#resyncs.values());
  }

  /**
   * Creates a new copy of the volume to replace the unusable copies `ids`. Called if the volume has too few
   * copies to be mounted. A failure is reported in {@linkcode problem}.
   */
  async replace(ids: string[]): Promise<void> {
    this.#resetBackoff();
    await this.#attempt(undefined, () => this.#changeCopies({ overdue: ids }));
  }

  /**
   * Returns the nodes that would get the mirrors of a volume that is still a plain directory. Returns an
   * empty list if too few nodes qualify.
   */
  async plannedNodes(neededBytes: number): Promise<Candidate[]> {
    const { primary, value, name } = this.#mount;
    const { nodes, log } = this.#context;
    const plan = () => this.#plan(beginMirroring(primary, 0)(value) ?? value);
    await this.#askCandidates(plan);
    const { change } = plan();
    if (change?.kind !== "add") return [];
    return await nodes.choose(change.candidates, { count: value.mirroring!.wanted - 1, neededBytes }).catch(
      (error) => {
        log.info("only this node's disk decides the size of a volume", {
          volume: name,
          reason: reasonOf(error),
        });
        return [];
      },
    );
  }

  /**
   * Compares the in-sync mirrors with the primary's copy, and replaces mirrors that the other copies outvote.
   * Returns the number of differing blocks by node name.
   */
  compare(signal?: AbortSignal): Promise<Record<string, number>> {
    return this.#comparing.run(() => this.#compare(signal), signal);
  }

  /** Waits for any running comparison, and then compares the copies if `isDue` returns true. */
  async compareIf(isDue: () => boolean): Promise<void> {
    using _turn = await this.#comparing.acquire();
    if (isDue()) await this.#compare();
  }

  async #compare(signal?: AbortSignal): Promise<Record<string, number>> {
    const mount = this.#mount;
    const { name, primary } = mount;
    const mirrors = mirrorsInSync(mount.value);
    if (mirrors.length === 0) throw refusal(name, { action: "compare", reason: "no other copy is in sync" });
    using scope = mount.whileOpen(signal);
    const { allocatedBytes: totalBytes } = await mount.copy.usage();
    const isRoutine = !copiesOf(mount.value).some(({ id }) =>
      isDisputed(mount.value, id) && !this.#outvoted.includes(id)
    );
    const differences = new Map<string, number[]>();
    for (const mirror of mirrors) {
      using operation = this.#context.operations.begin(name, {
        kind: "comparison",
        node: mirror.nodeName,
        totalBytes,
      });
      const pass = {
        ...this.#pace,
        dataBytes: totalBytes,
        onProgress: operation.report,
        signal: scope.signal,
      };
      const blocks = await mount.copy.primary.compare(mount.peer(mirror), pass);
      differences.set(mirror.id, blocks);
      await mount.change(recordComparison(primary, { id: mirror.id, isEqual: blocks.length === 0 }));
    }
    // If the copies differ, a majority of equal copies normally decides which one is wrong. Do not use a
    // majority while earlier damage is unresolved. A mirror that was created after that damage is a copy of
    // the primary's data, so its agreement with the primary proves nothing.
    const { outvoted, undecided } = isRoutine
      ? verdictOf(differences)
      : { outvoted: [] as string[], undecided: new Set([...differences.values()].flat()).size };
    this.#outvoted = outvoted;
    let differingBlocks = undecided;
    for (const { id, nodeName } of mirrors.filter(({ id }) => differences.get(id)!.length > 0)) {
      if (outvoted.includes(id)) await mount.remove(id);
      const isKept = copiesOf(mount.value).some((copy) => copy.id === id);
      if (isKept && outvoted.includes(id)) differingBlocks += differences.get(id)!.length;
      const consequence = isKept
        ? `but min_copies needs it; lower that, and run "${commandLine`hypercore volume compare ${name}`}"`
        : "so it is set aside and replaced";
      const outcome = outvoted.includes(id)
        ? `the other copies agree, ${consequence}`
        : "it is unknown which copy is right; docs/guides/mirrors.md explains the repair";
      this.#context.note(
        `the copy of volume "${name}" on node "${nodeName}" differs from this node's; ${outcome}`,
        name,
      );
    }
    const { hasError, isDamaged } = mount.value.mirroring!;
    const isSound = isRoutine && differingBlocks === 0 && !hasError && !isDamaged;
    await mount.change(
      amend(primary, { comparedAtMs: Date.now(), differingBlocks, ...isSound && { errorCount: 0 } }),
    );
    return Object.fromEntries(mirrors.map(({ id, nodeName }) => [nodeName, differences.get(id)!.length]));
  }

  /** Whether exactly the wanted copies exist and are in sync, and no move or failed repair needs attention. */
  get #isComplete(): boolean {
    const { value } = this.#mount;
    const copies = copiesOf(value);
    return copies.length === value.mirroring?.wanted && copies.every(({ isInSync }) => isInSync) &&
      this.#failures.size === 0 && performance.now() >= (this.#movePeer?.untilMs ?? 0);
  }

  /** Whether the working mirrors suffice for the volume's minimum and for a failover, so that a slow one can wait. */
  get #hasEnoughMirrors(): boolean {
    const { value } = this.#mount;
    const working = mirrorsInSync(value).filter(({ nodeId }) => this.#context.nodes.canStore(nodeId));
    return working.length >= Math.max(1, minCopiesOf(value) - 1);
  }

  /**
   * A volume without mirrors is moved by making a temporary copy on the target node. Returns whether that
   * copy has finished its resync, and now waits for the workloads to stop.
   *
   * Until then, the copy is not marked as in sync. Otherwise a failure of its node would block writes until a
   * majority agreed to drop it, and a volume without mirrors must work without a majority.
   */
  #awaitsStop(id: string): boolean {
    const mount = this.#mount;
    const role = this.#movePeer?.role ?? "destination";
    return role === "destination" && isSingleImage(mount.value) && mount.copy.primary.hasResynced(id);
  }

  #resetBackoff(): void {
    for (const failure of this.#failures.values()) failure.count = failure.retryMs = 0;
  }

  /** Runs a repair unless it is still backing off after a failure, and records the outcome. Never throws. */
  async #attempt(copy: MirrorCopy | undefined, repair: () => Promise<void>): Promise<void> {
    const key = copy?.id ?? PLACEMENT;
    if (performance.now() < (this.#failures.get(key)?.retryMs ?? 0)) return;
    try {
      await repair();
      this.#failures.delete(key);
    } catch (error) {
      const reason = copy === undefined ? reasonOf(error) : `${copy.nodeName}: ${reasonOf(error)}`;
      const { count = 0, reason: before } = this.#failures.get(key) ?? {};
      if (reason !== before) {
        this.#context.log.warn("cannot repair a mirrored volume, will retry", {
          volume: this.#mount.name,
          reason,
        });
      }
      const retryMs = performance.now() + backoffMs(count, { firstMs: RETRY_MS, maxMs: MAX_RETRY_MS });
      this.#failures.set(key, { reason, count: count + 1, retryMs });
    }
  }

  async #changeCopies(known: Partial<PlacementView> = {}): Promise<void> {
    const { eligible, spares, signal } = this.#context;
    await spares.beforeRepair(this.#mount.value);
    const plan = () => this.#plan(this.#mount.value, known);
    const { change, group, isChoice } = plan();
    // Ask the mirrors' nodes whether they could run the volume's workloads. Wait for the answers only if a
    // copy is to be removed, because they decide which copy that is. Other repairs do not wait, so that a
    // slow node cannot delay them.
    const answers = eligible.ask(group, group.nodeIds);
    if (change === undefined) return;
    if (change.kind === "remove") await answers;
    if (isChoice) {
      using _turn = await group.choice.acquire(signal);
      await this.#askCandidates(plan);
      const next = plan();
      if (next.isChoice) return await this.#apply(next);
    }
    const next = plan();
    if (!next.isChoice) await this.#apply(next);
  }

  async #apply({ change, group }: Plan): Promise<void> {
    if (change?.kind === "add") {
      // Choose the nodes that may get the new mirror. Normally all candidates may. But if the new mirror
      // replaces one whose node cannot run the volume's workloads, consider only nodes that have confirmed
      // that they can run them.
      const candidates = change.candidates.filter(({ id }) =>
        !change.replacesIneligible || !this.#context.eligible.isDue(group, id)
      );
      group.nodeIds = [...group.nodeIds, ...candidates.slice(0, 1).map(({ id }) => id)];
      const isMovingSpare = this.#context.spares.crampedNodeOf(group.key) !== undefined;
      await this.#add(candidates, { headroom: isMovingSpare ? SPARE_HEADROOM : 0 }).catch((cause) => {
        if (!change.replacesIneligible) throw cause;
        throw new Error(`a mirror is on a node that cannot run its workloads: ${reasonOf(cause)}`, { cause });
      });
    } else if (change?.kind === "remove") {
      await this.#mount.remove(change.id, { wanted: this.#mount.value.mirroring!.wanted });
      this.#missing.delete(change.id);
    }
  }

  /**
   * Before a new copy of the volume is placed, asks the best candidate nodes whether they could run the
   * volume's workloads. Repeats this until the top-ranked candidates have all answered.
   */
  async #askCandidates(plan: () => Plan): Promise<void> {
    const { eligible } = this.#context;
    for (let round = 0; round < MAX_ROUNDS; round++) {
      const { change, group, isChoice } = plan();
      if (change?.kind !== "add" || !isChoice) return;
      const due = change.candidates.slice(0, ASKED_AT_ONCE).filter(({ id, isEligible }) =>
        isEligible && eligible.isDue(group, id)
      );
      if (due.length === 0) return;
      await eligible.ask(group, due.map(({ id }) => id));
    }
  }

  #plan(value: Register, known: Partial<PlacementView> = {}): Plan {
    const { group, candidates: all } = this.#candidates();
    const crampedId = this.#context.spares.crampedNodeOf(group.key);
    const candidates = all.filter(({ id }) => id !== crampedId);
    const view = { ...this.#placementView(crampedId), candidates, ...known };
    const change = nextChange(value, view);
    const best = change?.kind === "add" ? change.candidates.at(0) : undefined;
    return { change, group, isChoice: best !== undefined && !best.hasGroup && best.id !== view.movePeer };
  }

  #candidates(): { group: MirroredGroup; candidates: Candidate[] } {
    const { nodes, eligible, spread, groups, nodeId: selfId } = this.#context;
    const { name, value } = this.#mount;
    const { key, volumes, members } = groups.of(name);
    const nodesOf = (each: Register) =>
      copiesOf(each).map(({ nodeId }) => nodeId).filter((id) => id !== selfId);
    const nodeIds = [
      ...new Set(volumes.flatMap((each) => nodesOf(each).concat(spread.expected(each.id) ?? []))),
    ]
      .filter((id) => nodes.isLive(id));
    const leader = leaderOf(volumes, (id) => nodeIds.includes(id)) ?? value;
    const homeNodeId = this.#homeNodeId();
    const group = eligible.describe(key, {
      members,
      nodeIds: [...new Set(nodeIds.concat(homeNodeId ?? []))],
    });
    const candidates = nodes.candidates(leader.name, {
      members,
      groupNodes: leader.id === value.id ? [] : nodesOf(leader),
    });
    // Prefer the application's home node for a new mirror, unless it is known to be unable to run the
    // volume's workloads. A mirror there would be useless for a failover.
    const withHome = (each: Candidate) =>
      each.id === homeNodeId && !each.isIneligible ? { ...each, hasGroup: true } : each;
    return { group, candidates: candidates.map((each) => withHome(eligible.judge(group, each))) };
  }

  /**
   * Returns the id of the node on which the volume's application normally runs (its home node), if that is
   * another node and can store a mirror now.
   */
  #homeNodeId(): string | undefined {
    const { registers, nodes, nodeId } = this.#context;
    const { name, value } = this.#mount;
    if (value.mirroring!.wanted < 2) return undefined;
    const id = registers.records.homes.groupWith([name])?.home.nodeId;
    return id !== undefined && id !== nodeId && nodes.canStore(id) ? id : undefined;
  }

  /** The copy on the node `crampedId` is replaced like one on a node that is being removed. */
  #placementView(crampedId?: string): Omit<PlacementView, "candidates"> {
    const { nodes, spread } = this.#context;
    const { value } = this.#mount;
    const nowMs = performance.now();
    const behind = copiesOf(value).filter(({ isInSync }) => !isInSync).map(({ id }) => id);
    for (const id of this.#behindMs.keys()) if (!behind.includes(id)) this.#behindMs.delete(id);
    for (const id of behind) if (!this.#behindMs.has(id)) this.#behindMs.set(id, nowMs);
    const isGone = ({ id, nodeId, isInSync }: MirrorCopy) =>
      this.#missing.has(id) || nodes.isRevoked(nodeId) ||
      (!isInSync && isDisputed(value, id) && nodes.canStore(nodeId));
    return {
      gone: copiesOf(value).filter(isGone).map(({ id }) => id),
      leaving: copiesOf(value).filter(({ nodeId }) => nodeId === crampedId || nodes.isLeaving(nodeId)).map((
        { id },
      ) => id),
      overdue: behind.filter((id) => !this.progress.has(id) && nowMs - this.#behindMs.get(id)! > REPLACE_MS),
      movePeer: this.movePeerId,
      forNewCopy: (candidates) => spread.emptiestFirst(candidates),
    };
  }

  /** Returns the id of the destination of an outgoing move, or of the source of an incoming move that can still be rolled back. */
  #otherNodeOfMove(): string | undefined {
    return this.#groupUsers().flatMap(({ hold, record }) => hold?.nodeId ?? record.takenFrom ?? []).at(0);
  }

  #groupUsers() {
    const { groups, manager } = this.#context;
    return groups.around([this.#mount.name]).flatMap((name) => manager.usersOf(name));
  }

  /** Adds a copy on the first candidate that has room for the data, and for the fraction `headroom` more. */
  async #add(candidates: readonly Candidate[], { headroom }: { headroom: number }): Promise<void> {
    const { nodes, spread, signal } = this.#context;
    const mount = this.#mount;
    using _expected = candidates.length === 0 ? undefined : spread.expect(mount.value.id, candidates[0].id);
    const neededBytes = Math.ceil((await mount.copy.usage()).allocatedBytes * (1 + headroom));
    const [{ id: nodeId, name: nodeName }] = await nodes.choose(candidates, { count: 1, neededBytes });
    // Make an empty change to the volume's replicated state before creating the mirror's file, to verify that
    // a majority is reachable. Otherwise, each failed attempt would leave a file behind.
    const register = await mount.change(amend(mount.primary, {}));
    if (copiesOf(register).length === 0 || copiesOf(register).some((copy) => copy.nodeId === nodeId)) return;
    const id = randomId();
    await nodes.client(nodeId).create({ id, register }, { signal });
    await mount.change(addCopy(register, { id, nodeId, nodeName }));
  }

  async #resync(copy: MirrorCopy): Promise<void> {
    const mount = this.#mount;
    const ended = new AbortController();
    using scope = mount.whileOpen(ended.signal);
    // Do not resync over a lossy network link, because the mirror would stall the volume's writes each time
    // it is back in sync. Skip this check if the volume is moving to that mirror's node, because the move may
    // be the only way off a bad machine.
    if (copy.nodeId !== this.movePeerId) {
      await this.#context.nodes.requireGoodLink(copy.nodeId, scope.signal);
    }
    const { allocatedBytes: dataBytes } = await mount.copy.usage();
    await this.#context.nodes.requireSpace(copy, { dataBytes, signal: scope.signal });
    using operation = this.#context.operations.begin(mount.name, { kind: "catch-up", node: copy.nodeName });
    // Before resyncing this copy, make sure that it is no longer one of the mirrors that get the volume's
    // writes. It may still be one if its earlier removal was interrupted.
    await mount.dropFailedMirrors();
    let lackingBytes = Infinity;
    try {
      const options: PassOptions = {
        ...this.#pace,
        bytesPerSecond: RESYNC_BYTES_PER_SECOND,
        dataBytes,
        onProgress: async ({ doneBytes, totalBytes, leftBytes }) => {
          operation.report({ doneBytes, totalBytes });
          this.progress.set(copy.id, doneBytes / Math.max(1, totalBytes));
          lackingBytes = leftBytes;
          // Once all data is sent, let the next resync start, because the final flush of this one hardly uses
          // the network.
          if (doneBytes === totalBytes) return this.#context.resyncs.end(copy.id);
          while (!this.#context.resyncs.maySend(copy.id, { leftBytes, nowMs: performance.now() })) {
            await sleep(POLL_MS, scope.signal);
          }
        },
        signal: scope.signal,
      };
      do {
        await mount.copy.primary.resync(mount.peer(copy), options);
        this.#context.resyncs.end(copy.id);
        const isListed = () => copiesOf(mount.value).some(({ id }) => id === copy.id);
        while (isListed() && this.#awaitsStop(copy.id)) await sleep(POLL_MS, scope.signal);
        if (!isListed()) return;
      } while (!await mount.join(copy, scope.signal));
    } catch (error) {
      // A long resync may be interrupted often. If less data is left to copy than after earlier attempts, the
      // resync is making progress, so reset its failure count.
      if (lackingBytes < (this.#leastLeft.get(copy.id) ?? Infinity) - HEADWAY_BYTES) {
        this.#leastLeft.set(copy.id, lackingBytes);
        this.#failures.delete(copy.id);
        this.#behindMs.delete(copy.id);
      }
      mount.slowMirrors.resyncFailed(copy.id, performance.now());
      const cause = error instanceof PeerError ? error.cause : undefined;
      if (cause instanceof RuntimeError && cause.code === "not-found") this.#missing.add(copy.id);
      throw error;
    } finally {
      this.progress.delete(copy.id);
      // Stop sending writes to the mirror, unless the resync has brought it in sync.
      ended.abort();
      this.#context.resyncs.end(copy.id);
    }
  }
}
