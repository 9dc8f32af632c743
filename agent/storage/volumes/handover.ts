import { cannot } from "../../../runtime/lib/errors.ts";
import { isAnonymous } from "../../../runtime/volumes/generated_names.ts";
import type { IncomingVolumes } from "../../../runtime/volumes/incoming_volumes.ts";
import type { StoredVolume, VolumeCopy, VolumeStore } from "../../../runtime/volumes/mod.ts";
import type { VolumeHandover } from "../../workloads/volume_provider.ts";
import { type Epoch, handOver, rewind, takeOver } from "./core/epochs.ts";
import type { Register, Update } from "./core/register.ts";
import { restoreNotice } from "./restores.ts";
import type { VolumeCopies } from "./volume_copies.ts";

export interface HandoverOptions {
  store: VolumeStore;
  taken: IncomingVolumes;
  copies: VolumeCopies;
  nowMs: () => number;
}

/**
 * Transfers the ownership of volumes to another node during a move, on both the old and the new node. The old
 * primary first records that it releases its copy. The new node then makes itself the primary in the volume's
 * replicated state. Anonymous volumes have no such state, and belong to whichever node has their workload.
 */
export class Handover implements VolumeHandover {
  readonly #options: HandoverOptions;

  constructor(options: HandoverOptions) {
    this.#options = options;
  }

  /**
   * Returns the id and epoch of a volume that is about to move to another node, or undefined for an anonymous
   * volume. Throws `unavailable` if the volume's replicated state cannot be changed now, so that the move
   * fails before it interrupts the workload.
   */
  async describe(name: string, signal: AbortSignal): Promise<(Epoch & { id: string }) | undefined> {
    const { copies } = this.#options;
    if (isAnonymous(name)) return undefined;
    const { register } = await copies.require(name, { signal });
    await copies.cluster.registers.change(register, (current) => current);
    const { id, generation, epoch } = (await copies.require(name, { signal })).register;
    return { id, generation, epoch };
  }

  /**
   * Records that this node gives up its copies of these volumes for a move to another node. It mounts them
   * again only after it has aborted the move in the volumes' replicated state.
   */
  async release(names: readonly string[]): Promise<void> {
    const { store, copies } = this.#options;
    await Promise.all(
      names.filter((name) => !isAnonymous(name)).map((name) =>
        copies.lock.run(name, () => store.mark(name, "released", true))
      ),
    );
  }

  /**
   * Deletes this node's copy of a volume that has moved away, after the new primary has confirmed that it has
   * the volume.
   */
  async discard(name: string): Promise<void> {
    const { store, copies } = this.#options;
    await copies.lock.run(name, async () => {
      const volume = await store.get(name);
      if (isAnonymous(name) || volume?.isReleased) await copies.discard(name);
    });
  }

  /**
   * Takes the volumes that the node `from` has sent and released, either all or none. Returns the names of
   * the volumes for which this node is now the primary. Throws `unavailable` while the outcome is unknown.
   * Idempotent.
   */
  accept(names: readonly string[], from: string): Promise<string[]> {
    const { copies } = this.#options;
    return this.#accept(names, { from, step: (copy) => handOver(copy, { from, to: copies.holding(copy) }) });
  }

  /**
   * Settles an unfinished move of volumes to this node, after the sending node `from` was declared lost.
   * Throws `unavailable` while the outcome is unknown. Idempotent.
   *
   * With `isKept`, the copies received from the sender become the volumes' current data, either all or none.
   * The sender may have written more since it sent them, so this is reported like a restore. Copies that do
   * not become current are set aside.
   */
  async acceptAbandoned(
    names: readonly string[],
    { from, isKept }: { from: string; isKept: boolean },
  ): Promise<void> {
    const { copies, nowMs } = this.#options;
    const step = (copy: VolumeCopy, atMs: number): Update => (current) =>
      isKept && current.holder === from && current.copyId === ""
        ? takeOver(current, { ...copies.holding(copy), ...rewind(current, { atMs, untilMs: nowMs() }) })(
          current,
        )
        : undefined;
    for (const name of await this.#accept(names, { from, step })) {
      const restoredAtMs = copies.restoredAtMs(name);
      if (restoredAtMs > 0) copies.cluster.note(restoreNotice({ name, restoredAtMs }), name);
    }
    for (const name of names) await copies.settle(name);
  }

  /**
   * Returns the given volumes for which the node `from` has sent a complete copy, each with the time of its
   * data in milliseconds since 1970.
   */
  async received(names: readonly string[], from: string): Promise<{ id: string; atMs: number }[]> {
    const volumes = await Promise.all(names.map((name) => this.#options.taken.received(name, from)));
    return volumes.flatMap((each) => each?.copy ? { id: each.copy.volumeId, atMs: each.createdAtMs } : []);
  }

  /**
   * Prevents workloads from using the copies of these volumes that a move has sent to this node. See
   * {@linkcode IncomingVolumes.withdraw}.
   */
  withdraw(names: readonly string[], options: { isRefused: boolean }): Promise<void> {
    const { taken, copies } = this.#options;
    return copies.lockAll(names, async () => {
      for (const name of names) await taken.withdraw(name, options);
    });
  }

  /**
   * Reports whether this node has become the owner of all of these moved volumes. Throws `unavailable` if it
   * cannot tell yet, as after a restart.
   */
  async areOwn(names: readonly string[]): Promise<boolean> {
    const { store, copies } = this.#options;
    const volumes = await Promise.all(names.map((name) => store.get(name)));
    if (names.length === 0 || !volumes.every(isAccepted)) return false;
    for (const { name, copy } of volumes) {
      // Ask the voting nodes for the volume's current replicated state. After a restart, this node may have
      // forgotten a change that it made itself.
      if (copy !== undefined && (copies.stateOf({ copy }) ?? "pending") === "pending") {
        await copies.cluster.registers.change(this.#registerOf(name, copy), () => undefined);
      }
    }
    return volumes.every((volume) => this.#isOwn(volume));
  }

  /**
   * Returns whether this node can tell the outcome of a move of volumes without asking the sending node
   * `from`. It can if the replicated state of one of the volumes already names a different primary.
   * {@linkcode accept} then does not change that state.
   */
  async areDecided(names: readonly string[], from: string): Promise<boolean> {
    const { store, taken, copies } = this.#options;
    if (!copies.hasJoined) return false;
    const volumes = await Promise.all(
      names.map(async (name) => await taken.received(name, from) ?? await store.get(name)),
    );
    return volumes.some((volume) => {
      const register = volume?.copy && copies.cluster.registers.records.get(volume.copy.volumeId);
      return register !== undefined && register.holder !== from && copies.stateOf(volume!) !== "pending";
    });
  }

  /**
   * Takes ownership of volumes whose data was received from the node `from`. `step` returns the update of a
   * volume's replicated state, given the received copy and the time of its data.
   */
  #accept(
    names: readonly string[],
    { from, step }: { from: string; step: (copy: VolumeCopy, atMs: number) => Update },
  ): Promise<string[]> {
    const { store, taken, copies } = this.#options;
    return copies.lockAll(names, async () => {
      const received = (await Promise.all(names.map((name) => taken.received(name, from)))).filter((volume) =>
        volume !== undefined
      );
      // Make this node the owner of the moved volumes only if none of the received copies has been accepted
      // yet. If one has, an earlier call has already transferred the ownership.
      if (received.length === names.length) {
        const changes = received.flatMap(({ name, copy, createdAtMs }) =>
          copy === undefined ? [] : { known: this.#registerOf(name, copy), update: step(copy, createdAtMs) }
        );
        if (changes.length > 0) await copies.cluster.registers.changeAll(changes);
      }
      // Keep the volume copies that this node has received, even if another node has concurrently become the
      // volumes' owner. In that case the copies are kept as separate volumes, because they may have the
      // newest data.
      for (const { name } of received) await taken.accept(name, from);
      for (const name of names) copies.settleSoon(name);
      const volumes = await Promise.all(names.map((name) => store.get(name)));
      return names.filter((_, i) => this.#isOwn(volumes[i]));
    });
  }

  #registerOf(name: string, { volumeId }: VolumeCopy): Register {
    const known = this.#options.copies.cluster.registers.records.get(volumeId);
    if (known !== undefined) return known;
    const reason = "this node has not learned of it from the cluster yet";
    throw cannot(`receive volume "${name}"`, "unavailable", reason);
  }

  #isOwn(volume: StoredVolume | undefined): boolean {
    if (!isAccepted(volume)) return false;
    return isAnonymous(volume.name) || this.#options.copies.stateOf(volume) === "current";
  }
}

function isAccepted(volume: StoredVolume | undefined): volume is StoredVolume {
  return volume !== undefined && volume.takenFrom === undefined;
}
