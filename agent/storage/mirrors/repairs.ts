import { sleep } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { type PassOptions, PeerError } from "../../../runtime/mirror/contract.ts";
import { copiesOf, isInSyncOn, isSingleImage, mirrorsInSync } from "../volumes/core/mirroring.ts";
import type { MirrorCopy, Register } from "../volumes/core/register.ts";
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
import { addCopy, amend, beginMirroring, recordComparison } from "./core/steps.ts";
import type { MirroredGroup } from "./eligible_nodes.ts";
import type { VolumeMount } from "./volume_mount.ts";

/** Rate limit of the data that a comparison reads. */
const BYTES_PER_SECOND = 64 << 20;
/** Rate limit of the data that a catch-up sends. Below it, the transfer adapts to the link. */
export const RESYNC_BYTES_PER_SECOND = 256 << 20;
/** Time for which a copy can be away, or fail to catch up, before another node gets one; milliseconds. */
export const REPLACE_MS = 600_000;
/** Time for which the source or destination of a move keeps a copy beyond the configured number, milliseconds. */
export const MOVE_PEER_MS = 120_000;
/** First and longest delay after a failed repair, milliseconds. */
const [RETRY_MS, MAX_RETRY_MS] = [1_000, 30_000];
/** Number of failed repairs after which a caller stops waiting. */
const MAX_FAILURES = 3;
/** Progress of a catch-up after which its earlier failures no longer count, bytes. */
const HEADWAY_BYTES = 256 << 20;
const POLL_MS = 100;
/** Minimum interval at which the placement of complete copies is reviewed, which looks at all nodes and volumes; milliseconds. */
const REVIEW_MS = 2_500;
/** Number of nodes that are asked at once whether they could run a volume's workloads, and the most such rounds for a change. */
const [ASKED_AT_ONCE, MAX_ROUNDS] = [4, 8];
/** Key of the repair that adds and removes copies. */
const PLACEMENT = "placement";

/** The next change of a volume's copies, by what is known about its group so far. */
interface Plan {
  change: CopyChange | undefined;
  group: MirroredGroup;
  /** Whether it adds a copy on a node that neither the group nor a move determines. */
  isChoice: boolean;
}

/** The other node of a move, which may have an extra copy. */
interface MovePeer {
  nodeId: string;
  /** A destination is the `successor` once the workloads have stopped for it. */
  role: "source" | "destination" | "successor";
  untilMs: number;
}

/** Keeps the wanted number of a mounted volume's copies in sync: adds copies, lets them catch up, compares and removes them. */
export class Repairs {
  /** Progress of the copies that catch up, by their id; see `MirrorStatus`. */
  readonly progress = new Map<string, number>();
  readonly #context: MirrorContext;
  readonly #mount: VolumeMount;
  /** Times since which copies are not in sync, by their id. All times are of a monotonic clock, in milliseconds. */
  readonly #behindMs = new Map<string, number>();
  /** Ids of the copies whose nodes have lost the file. */
  readonly #missing = new Set<string>();
  /** Ids of the mirrors that the latest comparison has outvoted. They stay disputed, but cast no doubt on this copy. */
  #outvoted: string[] = [];
  /** A second comparison would take the first one's unfinished result for an old dispute. */
  readonly #comparing = new Semaphore(1);
  #movePeer: MovePeer | undefined;
  #reviewMs = 0;
  /** The least that each copy has lacked when a catch-up failed, by its id; bytes. */
  readonly #leastLeft = new Map<string, number>();
  /** Catch-ups in progress, by the id of their copy. */
  readonly #resyncs = new Map<string, Promise<void>>();
  /** Repairs whose latest attempt has failed, by the id of their copy or {@linkcode PLACEMENT}. */
  readonly #failures = new Map<string, { reason: string; count: number; retryMs: number }>();
  readonly #pace = {
    bytesPerSecond: BYTES_PER_SECOND,
    isPaused: () => this.#context.takeoverQueue.pausesRepairs(performance.now()),
  };

  constructor(context: MirrorContext, mount: VolumeMount) {
    this.#context = context;
    this.#mount = mount;
  }

  /** Why the latest repair has failed; undefined if it has not. */
  get problem(): string | undefined {
    return Array.from(this.#failures.values(), ({ reason }) => reason).join("; ") || undefined;
  }

  /** Lets the source or destination of a move have an extra copy for {@linkcode MOVE_PEER_MS}. */
  keepCopyOn(nodeId: string, role: MovePeer["role"]): void {
    this.#movePeer = { nodeId, role, untilMs: performance.now() + MOVE_PEER_MS };
  }

  /** Like {@linkcode keepCopyOn} for a destination, but the time begins with the disposal. */
  pinCopyOn(nodeId: string, role: "destination" | "successor"): Disposable {
    const pinned = this.#movePeer = { nodeId, role, untilMs: Infinity };
    return {
      [Symbol.dispose]: () => {
        if (this.#movePeer === pinned) this.keepCopyOn(nodeId, "destination");
      },
    };
  }

  /**
   * Resolves once the pinned node `movePeer` has all data; by default, once the configured number of copies are in sync. Throws if
   * repairs keep failing.
   */
  async complete({ movePeer, signal }: { movePeer?: string; signal?: AbortSignal }): Promise<void> {
    this.#resetBackoff();
    for (;;) {
      const { value, name } = this.#mount;
      const reachable = copiesOf(value).filter(({ nodeId }) => this.#context.nodes.canStore(nodeId));
      const { wanted, copies } = value.mirroring!;
      if (movePeer === undefined ? mirrorsInSync(value).length + 1 >= wanted : isInSyncOn(value, movePeer)) {
        return;
      }
      const isAwaiting = movePeer === undefined && copies.length >= wanted && reachable.length < wanted;
      const awaited = copies.find(({ nodeId }) => nodeId === movePeer)?.id ?? PLACEMENT;
      if (this.#awaitsStop(awaited)) return;
      if (movePeer !== undefined && this.#movePeer?.nodeId !== movePeer) {
        throw refusal(name, { action: "move", reason: "another move has begun" });
      }
      const keepsFailing = this.#failures.entries().some(([key, { count }]) =>
        count >= MAX_FAILURES && (movePeer === undefined ? this.progress.size === 0 : key === awaited)
      );
      if (isAwaiting || keepsFailing) {
        const reason = isAwaiting ? "the node of a copy is unreachable, or its disk fails" : this.problem;
        throw refusal(name, {
          action: "synchronize the copies of",
          reason: `${reason}; its node keeps trying`,
        });
      }
      using scope = this.#mount.whileOpen(signal);
      await sleep(POLL_MS, scope.signal);
    }
  }

  /** Does the repairs that are due. Catch-ups continue in the background. Calls must not overlap. Never throws. */
  async run(): Promise<void> {
    // A volume without mirrors must not depend on the node that it has left, which may be shut down next.
    if (
      this.#movePeer?.role === "source" && isSingleImage(this.#mount.value) &&
      this.#groupUsers().some(({ phase }) => ["running", "sleeping", "stopped"].includes(phase))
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
    for (const copy of behind.filter(({ id }) => !this.#resyncs.has(id))) {
      const resync = this.#attempt(copy, () => this.#resync(copy));
      this.#resyncs.set(copy.id, resync.finally(() => this.#resyncs.delete(copy.id)));
    }
  }

  /** Resolves once the catch-ups in progress have ended, as they do at an unmount and when the agent stops. */
  async settled(): Promise<void> {
    await Promise.all(this.#resyncs.values());
  }

  /** Adds a copy in place of these, without which the volume cannot be mounted. A failure becomes the {@linkcode problem}. */
  async replace(ids: string[]): Promise<void> {
    this.#resetBackoff();
    await this.#attempt(undefined, () => this.#changeCopies({ overdue: ids }));
  }

  /** Returns the nodes that would get the mirrors of a volume that is still plain; none if there are too few. */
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

  /** Compares the mirrors in sync with this copy, and replaces those that are outvoted. Returns the numbers of differing blocks by node name. */
  compare(signal?: AbortSignal): Promise<Record<string, number>> {
    return this.#comparing.run(() => this.#compare(signal), signal);
  }

  /** Like {@linkcode compare}, if `isDue` holds once no other comparison is running. */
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
    // A copy that was made during a dispute only repeats the primary's data, so a majority proves nothing then.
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
        ? `but min_copies needs it; lower that, and run "hypercore volume compare ${name}"`
        : "so it is set aside and replaced";
      const outcome = outvoted.includes(id)
        ? `the other copies agree, ${consequence}`
        : "it is unknown which copy is right; docs/guides/mirrors.md explains the repair";
      this.#context.note(
        `the copy of volume "${name}" on node "${nodeName}" differs from this node's; ${outcome}`,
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

  /**
   * Reports whether a copy has caught up for the move of a volume without mirrors, whose workloads still run. It does not join yet,
   * because writes would then wait for a majority if its node failed.
   */
  #awaitsStop(id: string): boolean {
    const mount = this.#mount;
    const role = this.#movePeer?.role ?? "destination";
    return role === "destination" && isSingleImage(mount.value) && mount.copy.primary.hasResynced(id);
  }

  #resetBackoff(): void {
    for (const failure of this.#failures.values()) failure.count = failure.retryMs = 0;
  }

  /** Runs a repair unless it has failed just before, and records the outcome. Never throws. */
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
    const { eligible, signal } = this.#context;
    const plan = () => this.#plan(this.#mount.value, known);
    const { change, group, isChoice } = plan();
    // A slow mirror must hold up no repair, but the answers decide which copy is one too many.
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
      // Any node may keep the data, but a copy is replaced only for a node that has answered.
      const candidates = change.candidates.filter(({ id }) =>
        !change.replacesIneligible || !this.#context.eligible.isDue(group, id)
      );
      group.nodeIds = [...group.nodeIds, ...candidates.slice(0, 1).map(({ id }) => id)];
      await this.#add(candidates).catch((cause) => {
        if (!change.replacesIneligible) throw cause;
        throw new Error(`a mirror is on a node that cannot run its workloads: ${reasonOf(cause)}`, { cause });
      });
    } else if (change?.kind === "remove") {
      await this.#mount.remove(change.id);
      this.#missing.delete(change.id);
    }
  }

  /** Asks the best candidates for a new copy whether they could run its workloads, until those that lead have answered. */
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
    const { group, candidates } = this.#candidates();
    const view = { ...this.#placementView(), candidates, ...known };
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
    // A home that cannot run the workloads must not keep their only mirror.
    const withHome = (each: Candidate) =>
      each.id === homeNodeId && !each.isIneligible ? { ...each, hasGroup: true } : each;
    return { group, candidates: candidates.map((each) => withHome(eligible.judge(group, each))) };
  }

  /** Returns the id of the volume's home, if that is another node which can have a mirror now. */
  #homeNodeId(): string | undefined {
    const { registers, nodes, nodeId } = this.#context;
    const { name, value } = this.#mount;
    if (value.mirroring!.wanted < 2) return undefined;
    const id = registers.records.homes.groupWith([name])?.home.nodeId;
    return id !== undefined && id !== nodeId && nodes.canStore(id) ? id : undefined;
  }

  #placementView(): Omit<PlacementView, "candidates"> {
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
      leaving: copiesOf(value).filter(({ nodeId }) => nodes.isLeaving(nodeId)).map(({ id }) => id),
      overdue: behind.filter((id) => !this.progress.has(id) && nowMs - this.#behindMs.get(id)! > REPLACE_MS),
      movePeer: nowMs < (this.#movePeer?.untilMs ?? 0) ? this.#movePeer!.nodeId : this.#otherNodeOfMove(),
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

  async #add(candidates: readonly Candidate[]): Promise<void> {
    const { nodes, spread, signal } = this.#context;
    const mount = this.#mount;
    using _expected = candidates.length === 0 ? undefined : spread.expect(mount.value.id, candidates[0].id);
    const { allocatedBytes: neededBytes } = await mount.copy.usage();
    const [{ id: nodeId, name: nodeName }] = await nodes.choose(candidates, { count: 1, neededBytes });
    // Without a majority, each attempt would leave a file behind.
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
    // Each return of such a mirror would stall the writes again. A move may be the way off a bad machine.
    if (copy.nodeId !== this.#placementView().movePeer) {
      await this.#context.nodes.requireGoodLink(copy.nodeId, scope.signal);
    }
    const { allocatedBytes: dataBytes } = await mount.copy.usage();
    await this.#context.nodes.requireSpace(copy, { dataBytes, signal: scope.signal });
    using operation = this.#context.operations.begin(mount.name, { kind: "catch-up", node: copy.nodeName });
    // The data path may still have the copy, after a change of the register that was interrupted.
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
          // The next one can use the link during the last flush.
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
      // A long copy may be interrupted often. It keeps failing only if it gets no further.
      if (lackingBytes < (this.#leastLeft.get(copy.id) ?? Infinity) - HEADWAY_BYTES) {
        this.#leastLeft.set(copy.id, lackingBytes);
        this.#failures.delete(copy.id);
        this.#behindMs.delete(copy.id);
      }
      const cause = error instanceof PeerError ? error.cause : undefined;
      if (cause instanceof RuntimeError && cause.code === "not-found") this.#missing.add(copy.id);
      throw error;
    } finally {
      this.progress.delete(copy.id);
      // A mirror that has not joined gets no further writes.
      ended.abort();
      this.#context.resyncs.end(copy.id);
    }
  }
}
