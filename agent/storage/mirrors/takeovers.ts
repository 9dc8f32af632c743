import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { allDone, sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { MirrorReport } from "../../cluster/core/contract.ts";
import { EVACUATION_MS } from "../../cluster/core/failover/reschedule.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { copiesOf, hasImage, isInSyncOn, isMirrored } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import { awaitsSuccessor } from "../../workloads/transfer/hold.ts";
import { noMajority } from "../volumes/registers.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { isOutdated } from "./core/lineage.ts";
import { giveBack, promote, promoteUnchanged } from "./core/steps.ts";
import { witnessesOf } from "./core/verdict.ts";
import type { HeldVolumes } from "./held_volumes.ts";
import { askMirrors, findReadierMirror } from "./primary_writes.ts";

/** How often a queued takeover of mirrored volumes checks whether it may begin, in milliseconds. */
const POLL_MS = 50;
/**
 * How long this node waits before it takes over a volume if another mirror could do so faster, in
 * milliseconds. The wait is limited, because the other mirror's node may be unable to run the workload.
 */
const DEFER_MS = 10_000;

/** The mirrored volumes that a move transfers to this node. */
export interface Switch {
  names: string[];
  /** Id of the volumes' current primary. */
  from: string;
}

/**
 * Makes this node the primary of volumes for which it has in-sync copies, either after their primary has
 * failed or during a move.
 */
export class Takeovers {
  readonly #context: MirrorContext;
  readonly #held: HeldVolumes;
  /**
   * Primaries that are still reachable, but that a third node (a witness) has blamed for stalled writes. Maps
   * each one's node id to the monotonic time until which this node may take over its volumes, in
   * milliseconds.
   */
  readonly #blamedUntilMs = new Map<string, number>();
  /**
   * The volumes that this node is not taking over yet, because it lets another mirror try first, by volume
   * id. Each entry has the volume's epoch, and the monotonic time until which this node waits.
   */
  readonly #deferred = new Map<string, { epoch: number; untilMs: number }>();

  constructor(context: MirrorContext, held: HeldVolumes) {
    this.#context = context;
    this.#held = held;
  }

  /**
   * Takes over the volumes of a failed node's workload, and of the workloads that share volumes with it,
   * either all or none. `signal` cancels only the wait in the takeover queue.
   *
   * Throws `precondition` if that would lose writes, if their primary still serves them, or if one no longer
   * exists. Throws `unavailable` without a majority.
   */
  async failOver(request: Pick<VmSpawnRequest, "mounts" | "replica">, signal?: AbortSignal): Promise<void> {
    const { groups, nodeId } = this.#context;
    const names = requestedVolumes(request);
    const known = groups.ofWorkload(names, request.replica);
    if (known.some(isMirrored)) await this.#takeInTurn(known, { replica: request.replica, signal });
    else {
      // None of the volumes has a mirror, as far as this node knows. Read their current replicated state
      // before refusing the takeover, because the published records can be out of date.
      const plain = (await this.#read(known)).find(({ holder }) => holder !== nodeId);
      if (plain !== undefined) throw refusal(plain.name, { action: "take over", reason: "it has no mirror" });
    }
    // Reject a volume that no longer exists, because the start would create an empty one in its place.
    const missing = names.find((name) => groups.own(name) === undefined);
    if (missing !== undefined) {
      throw refusal(missing, { action: "take over", reason: "it was removed or discarded" });
    }
  }

  async #takeInTurn(
    known: readonly Register[],
    { replica, signal }: Pick<VmSpawnRequest, "replica"> & { signal?: AbortSignal },
  ): Promise<void> {
    const { apps, takeoverQueue: queue } = this.#context;
    const takeover = {
      group: known.map(({ id }) => id).sort()[0],
      dependencies: replica === undefined ? 0 : apps.dependenciesOf(replica).length,
    };
    let isMounted = false;
    queue.add(takeover, performance.now());
    try {
      while (!queue.tryBegin(takeover, performance.now())) await sleep(POLL_MS, signal);
      isMounted = await this.#takeLost(known);
    } finally {
      queue.end(takeover, { isMounted, nowMs: performance.now() });
    }
  }

  /**
   * Takes over the volumes whose primary is another node. Returns false if this node was already the primary
   * of all of them.
   */
  async #takeLost(known: readonly Register[]): Promise<boolean> {
    const { nodes, nodeId } = this.#context;
    const lost = (await this.#read(known)).filter(({ holder }) => holder !== nodeId);
    const kept = lost.find((value) =>
      nodes.isLive(value.holder) && !this.#isBlamed(value.holder) && !this.#isEvicted(value)
    );
    if (kept !== undefined) {
      throw refusal(kept.name, {
        action: "take over",
        reason: `node "${kept.holderName}" still has it, and is reachable`,
      });
    }
    await allDone(lost.map((value) => this.#deferIfInterrupted(value)));
    await this.take(lost);
    return lost.length > 0;
  }

  /**
   * Delays this node's takeover of a volume if its copy may lack the latest writes, and another mirror has
   * them. Throws `precondition` for up to {@linkcode DEFER_MS}, so that the other mirror can take over first.
   */
  async #deferIfInterrupted(value: Register): Promise<void> {
    const readier = await findReadierMirror(this.#context, value);
    if (readier === undefined) return;
    for (const [id, { epoch }] of this.#deferred) {
      if (this.#context.registers.records.get(id)?.epoch !== epoch) this.#deferred.delete(id);
    }
    const { id, name, epoch } = value;
    const nowMs = performance.now();
    if (nowMs >= this.#deferred.getOrInsert(id, { epoch, untilMs: nowMs + DEFER_MS }).untilMs) return;
    throw refusal(name, {
      action: "take over",
      reason: `this node's copy may lack the latest writes, and node "${readier.nodeName}" has them`,
    });
  }

  /**
   * Starts taking over the workloads of a node whose volume writes have stalled, after a third node (the
   * witness) has confirmed that the fault lies with that node. Only takes over volumes of which this node has
   * in-sync copies.
   */
  relieve({ holder, witness }: { holder: string; witness: string }): void {
    this.#relieve(holder, (value) => witnessesOf(value).includes(witness));
  }

  /**
   * Starts taking over one workload, with the workloads that share its volumes, from a primary whose agent
   * keeps restarting.
   */
  relieveOf(primary: string, request: VmSpawnRequest): void {
    const group = this.#context.groups.ofWorkload(requestedVolumes(request), request.replica);
    this.#relieve(primary, (value) => group.some(({ id }) => id === value.id));
  }

  /** Asks the mirrors of these workloads' volumes when their unreachable primary last wrote to them. */
  askMirrors(holder: string, workloads: readonly WorkloadState[]): Promise<MirrorReport[]> {
    return askMirrors(this.#context, { holder, workloads });
  }

  #relieve(primary: string, isWanted: (value: Register) => boolean): void {
    const { groups, registers, evacuate, nodeId } = this.#context;
    const canTake = (value: Register) =>
      value.holder === primary && isInSyncOn(value, nodeId) && isWanted(value);
    if (primary === nodeId || !registers.records.registers().some(canTake)) return;
    this.#blamedUntilMs.set(primary, performance.now() + EVACUATION_MS);
    evacuate(
      primary,
      (request) => groups.ofWorkload(requestedVolumes(request), request.replica).some(canTake),
    );
  }

  /** Prepares a move. Resolves once this node has in-sync copies, and the primary has flushed the volumes. */
  async prepare({ names, from }: Switch, signal?: AbortSignal): Promise<void> {
    await this.#context.nodes.client(from).prepare({ names }, { signal, timeoutMs: NO_TIMEOUT });
  }

  /**
   * Takes the volumes from a primary that has stopped their workloads for a move to this node. `confirm` must
   * throw unless they are still stopped.
   */
  async switchOver(
    { names, from }: Switch,
    { signal, confirm }: { signal: AbortSignal; confirm?: () => Promise<void> },
  ): Promise<void> {
    const { nodes, groups } = this.#context;
    await nodes.client(from).release({ names }, { signal, timeoutMs: NO_TIMEOUT });
    const values = (await this.#read(groups.ofWorkload(names))).filter(({ holder }) => holder === from);
    // Confirm that the workloads are still stopped on the old primary. It is safe if they restart there after
    // this check: mounting the volumes increases their epoch, and the takeover below then fails.
    await confirm?.();
    signal.throwIfAborted();
    await this.take(values, { isUnchanged: true });
    for (const name of names) this.#held.require(name).repairs.keepCopyOn(from, "source");
  }

  /**
   * Returns whether a workload on this node is already using the volumes that were moved here. If so, the
   * move is not rolled back.
   */
  isInUse({ names }: Switch): boolean {
    return names.flatMap((name) => this.#context.manager.usersOf(name)).some(({ phase }) =>
      phase !== "stopping"
    );
  }

  /**
   * Returns the volumes of a failed move to their previous primary, with all writes. They must not be in use.
   * Never throws.
   */
  async switchBack({ names, from }: Switch): Promise<void> {
    const { manager, directories, registers, nodeId, log } = this.#context;
    const users = names.flatMap((name) => manager.usersOf(name));
    try {
      await Promise.all(users.map(({ stopping }) => stopping));
      // Lock the volumes, so that nothing can mount them again in the meantime.
      await directories.lockAll(names, async () => {
        const mounts = names.flatMap((name) => this.#held.find(name)?.mount ?? []);
        await allDone(mounts.map((mount) => mount.flush().then(() => mount.close())));
        await registers.changeAll(
          mounts.map(({ value }) => ({ known: value, update: giveBack({ from: nodeId, to: from }) })),
        );
      });
    } catch (error) {
      log.warn("cannot return the volumes of a failed move to their previous node", {
        names,
        reason: reasonOf(error),
      });
    }
  }

  /**
   * Returns the mirrored volumes whose primary is another node. Considers a workload's volumes, and the
   * volumes that fail over together with them. Uses this node's cached state of the volumes.
   */
  heldElsewhere(request: Pick<VmSpawnRequest, "mounts" | "replica">): Register[] {
    return this.#context.groups.heldElsewhere(requestedVolumes(request), request.replica);
  }

  /**
   * Returns whether the volumes of a move are disk images. A move transfers either only disk images or only
   * plain directories, not counting anonymous volumes.
   */
  areMirrored(names: readonly string[]): boolean {
    return this.#context.groups.ofWorkload(names).some(hasImage);
  }

  /**
   * Reads the current replicated state (the registers) of a workload's volumes, so that {@linkcode
   * heldElsewhere} is up to date. Throws `unavailable` if no majority of a volume's voters responds.
   */
  async readRegisters(request: Pick<VmSpawnRequest, "mounts" | "replica">): Promise<void> {
    await this.#read(this.#context.groups.ofWorkload(requestedVolumes(request), request.replica));
  }

  /**
   * Makes this node the primary of volumes again after their move was interrupted, unless their replicated
   * state has changed since `values` was read. Throws the errors of {@linkcode take}.
   */
  takeBack(values: readonly Register[]): Promise<void> {
    return this.take(values, { isUnchanged: true });
  }

  /**
   * Makes this node the primary of the volumes whose states are given in `values`, and mounts them. Takes
   * either all of them or none. Throws the errors of {@linkcode failOver}.
   */
  async take(values: readonly Register[], { isUnchanged = false } = {}): Promise<void> {
    const { nodeId, files, registers, directories } = this.#context;
    const lacking = (name: string) =>
      refusal(name, { action: "take over", reason: "this node has no copy in sync" });
    await allDone(values.map(async (value) => {
      const own = copiesOf(value).find((copy) => copy.nodeId === nodeId);
      if (!isInSyncOn(value, nodeId) || !await files.has(own!.id)) throw lacking(value.name);
      if (isOutdated((await files.get(own!.id).mirror.inspect()).stamp, value)) {
        throw refusal(value.name, {
          action: "take over",
          reason: "this node's copy was rolled back to older data",
        });
      }
      // This node may still have a directory and workloads from when it was last the volume's primary. Clean
      // them up, unless they remain from an interrupted move, in which case the workloads will be started
      // again.
      const isAwaited = this.#context.manager.usersOf(value.name).some(awaitsSuccessor) &&
        (await this.#context.store.get(value.name))?.copy?.id === own!.id;
      if (!isAwaited) await directories.settle(value.name);
    }));
    await registers.changeAll(
      values.map((known) => ({
        known,
        update: isUnchanged ? promoteUnchanged(known, nodeId) : promote({ from: known.holder, to: nodeId }),
      })),
    );
    for (const { id, name } of values) {
      if (registers.records.get(id)?.holder !== nodeId) throw lacking(name);
    }
    await allDone(values.map(({ name }) => this.#held.require(name).open({ isPromoted: true })));
  }

  #isEvicted({ id, holder }: Register): boolean {
    const { groups, hasEvicted } = this.#context;
    return hasEvicted(
      holder,
      (request) =>
        groups.ofWorkload(requestedVolumes(request), request.replica).some((value) => value.id === id),
    );
  }

  #isBlamed(primary: string): boolean {
    return performance.now() < (this.#blamedUntilMs.get(primary) ?? 0);
  }

  #read(known: readonly Register[]): Promise<Register[]> {
    return Promise.all(known.map(async (each) => {
      const { value, isCurrent } = await this.#context.registers.read(each);
      if (!isCurrent) throw noMajority(value);
      return value;
    }));
  }
}
