import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { allDone, sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { MirrorReport } from "../../cluster/state/core/contract.ts";
import { EVACUATION_MS } from "../../cluster/state/core/failover/reschedule.ts";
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

/** Interval at which a queued takeover asks for its turn, milliseconds. */
const POLL_MS = 50;
/** Time for which a takeover is left to a mirror that needs no comparison, milliseconds. Its node may be unable to run the workload. */
const DEFER_MS = 10_000;

/** The mirrored volumes of a move to this node. */
export interface Switch {
  names: string[];
  /** Id of their holder. */
  from: string;
}

/** Makes this node the holder of volumes of which it has copies in sync: after the failure of their holder, or in a move. */
export class Takeovers {
  readonly #context: MirrorContext;
  readonly #held: HeldVolumes;
  /** Monotonic times until which volumes may be taken from reachable nodes, by node id, in milliseconds. */
  readonly #blamedUntilMs = new Map<string, number>();
  /** Monotonic times at which {@linkcode DEFER_MS} ends, by the ids of the volumes that this node has left to others in that epoch. */
  readonly #deferred = new Map<string, { epoch: number; untilMs: number }>();

  constructor(context: MirrorContext, held: HeldVolumes) {
    this.#context = context;
    this.#held = held;
  }

  /**
   * Takes the volumes of a failed node's workload and of its group, all or none. Throws `precondition` if that would lose
   * writes, if their holder still serves them or if one no longer exists, and `unavailable` without a majority. `signal` ends only the wait for its turn.
   */
  async failOver(request: Pick<VmSpawnRequest, "mounts" | "replica">, signal?: AbortSignal): Promise<void> {
    const { groups, nodeId } = this.#context;
    const names = requestedVolumes(request);
    const known = groups.ofWorkload(names, request.replica);
    if (known.some(isMirrored)) await this.#takeInTurn(known, { replica: request.replica, signal });
    else {
      // The failed node may have given up the mirrors without publishing that.
      const plain = (await this.#read(known)).find(({ holder }) => holder !== nodeId);
      if (plain !== undefined) throw refusal(plain.name, { action: "take over", reason: "it has no mirror" });
    }
    // The start would create an empty volume in its place.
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

  /** Returns false if this node had all the volumes already. */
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

  /** Throws `precondition` at first if this node would have to compare its copy with another mirror, which could take over at once. */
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

  /** Begins to take over the workloads of a holder that a witness of their volumes blames, as far as this node has copies in sync. */
  relieve({ holder, witness }: { holder: string; witness: string }): void {
    this.#relieve(holder, (value) => witnessesOf(value).includes(witness));
  }

  /** Like {@linkcode relieve}, for one workload and its group, because the holder's agent keeps restarting. */
  relieveOf(primary: string, request: VmSpawnRequest): void {
    const group = this.#context.groups.ofWorkload(requestedVolumes(request), request.replica);
    this.#relieve(primary, (value) => group.some(({ id }) => id === value.id));
  }

  /** See {@linkcode askMirrors}. */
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

  /** Resolves once this node has copies in sync, and the holder has flushed the volumes. */
  async prepare({ names, from }: Switch, signal?: AbortSignal): Promise<void> {
    await this.#context.nodes.client(from).prepare({ names }, { signal, timeoutMs: NO_TIMEOUT });
  }

  /** Takes the volumes from a holder that has stopped their workloads for this node. `confirm` throws unless they are still stopped. */
  async switchOver(
    { names, from }: Switch,
    { signal, confirm }: { signal: AbortSignal; confirm?: () => Promise<void> },
  ): Promise<void> {
    const { nodes, groups } = this.#context;
    await nodes.client(from).release({ names }, { signal, timeoutMs: NO_TIMEOUT });
    const values = (await this.#read(groups.ofWorkload(names))).filter(({ holder }) => holder === from);
    // If the holder resumes the workloads after this, its mount changes the epoch.
    await confirm?.();
    signal.throwIfAborted();
    await this.take(values, { isUnchanged: true });
    for (const name of names) this.#held.require(name).repairs.keepCopyOn(from, "source");
  }

  /** Reports whether a workload has started with the volumes on this node, so that they stay here. */
  isInUse({ names }: Switch): boolean {
    return names.flatMap((name) => this.#context.manager.usersOf(name)).some(({ phase }) =>
      phase !== "stopping"
    );
  }

  /** Gives back volumes that are not {@linkcode isInUse}, with all writes. Never throws. */
  async switchBack({ names, from }: Switch): Promise<void> {
    const { manager, directories, registers, nodeId, log } = this.#context;
    const users = names.flatMap((name) => manager.usersOf(name));
    try {
      await Promise.all(users.map(({ stopping }) => stopping));
      // The locks keep the volumes from being mounted again.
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

  /** Returns the mirrored volumes of a workload and its group that other nodes hold, as far as this node knows. */
  heldElsewhere(request: Pick<VmSpawnRequest, "mounts" | "replica">): Register[] {
    return this.#context.groups.heldElsewhere(requestedVolumes(request), request.replica);
  }

  /** Reports whether the volumes of a move are disk images. Either all of them that have a name are, or none. */
  areMirrored(names: readonly string[]): boolean {
    return this.#context.groups.ofWorkload(names).some(hasImage);
  }

  /** Brings {@linkcode heldElsewhere} up to date. Throws `unavailable` without a majority. */
  async readRegisters(request: Pick<VmSpawnRequest, "mounts" | "replica">): Promise<void> {
    await this.#read(this.#context.groups.ofWorkload(requestedVolumes(request), request.replica));
  }

  /** Takes back the volumes of an interrupted move, unless they have changed since these values. Throws like {@linkcode take}. */
  takeBack(values: readonly Register[]): Promise<void> {
    return this.take(values, { isUnchanged: true });
  }

  /** Takes volumes from the holders in these values, all or none, and mounts them. Throws like {@linkcode failOver}. */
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
      // This node may still have the directory and the workloads from when it last was the primary.
      // Those that an interrupted move has left behind are the ones to continue.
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
