import { RuntimeError } from "../../runtime/errors.ts";
import { isAnonymous } from "../../runtime/volumes/names.ts";
import type { TakenVolumes } from "../../runtime/volumes/taken_volumes.ts";
import type { StoredVolume, VolumeStore } from "../../runtime/volumes/volume_store.ts";
import { type Epoch, handOver, takeOver } from "./core/epochs.ts";
import type { VolumeCopies } from "./volume_copies.ts";

/** Dependencies of {@linkcode Handover}. */
export interface HandoverParts {
  store: VolumeStore;
  taken: TakenVolumes;
  copies: VolumeCopies;
}

/**
 * Both sides of the step by which a move gives volumes to another node. The holder stores that it releases its copy; then the new node
 * begins the next epoch. Anonymous volumes have no register, and follow their workload.
 */
export class Handover {
  readonly #parts: HandoverParts;

  constructor(parts: HandoverParts) {
    this.#parts = parts;
  }

  /**
   * Returns the id and epoch of a volume that is about to leave this node; undefined for an anonymous one. Throws `unavailable` if its
   * voters cannot store a change, so that the move fails before it interrupts the workload.
   */
  async describe(name: string, signal: AbortSignal): Promise<(Epoch & { id: string }) | undefined> {
    const { copies } = this.#parts;
    if (isAnonymous(name)) return undefined;
    const { register } = await copies.require(name, { signal });
    await copies.cluster.registers.change(register, (current) => current);
    const { id, generation, epoch } = (await copies.require(name, { signal })).register;
    return { id, generation, epoch };
  }

  /** Stores that this node gives up its copies. It mounts them again only after it has begun the next epoch itself. */
  async release(names: readonly string[]): Promise<void> {
    const { store, copies } = this.#parts;
    await Promise.all(
      names.filter((name) => !isAnonymous(name)).map((name) =>
        copies.lock.run(name, () => store.mark(name, "released", true))
      ),
    );
  }

  /** Deletes a released copy after its new holder has confirmed that it has the volume. */
  async discard(name: string): Promise<void> {
    const { store, copies } = this.#parts;
    await copies.lock.run(name, async () => {
      const volume = await store.get(name);
      if (isAnonymous(name) || volume?.isReleased) await copies.discard(name);
    });
  }

  /**
   * Takes the volumes that node `from` has sent and released, all or none. Returns the names of those that this node now holds. Throws
   * `unavailable` while that is undecided. Idempotent.
   */
  accept(names: readonly string[], from: string): Promise<string[]> {
    const { store, taken, copies } = this.#parts;
    return copies.lockAll(names, async () => {
      const received = (await Promise.all(names.map((name) => taken.received(name, from)))).filter((volume) =>
        volume !== undefined
      );
      // Otherwise an earlier call has got the decision.
      if (received.length === names.length) await this.#beginEpoch(received, from);
      // If another step came first, the copies are outdated and will be set aside: they may have the newest data.
      for (const { name } of received) await taken.accept(name, from);
      for (const name of names) copies.settleSoon(name);
      const volumes = await Promise.all(names.map((name) => store.get(name)));
      return names.filter((_, i) => this.#isOwn(volumes[i]));
    });
  }

  /** Reports whether this node has accepted all of these volumes. */
  async areOwn(names: readonly string[]): Promise<boolean> {
    const volumes = await Promise.all(names.map((name) => this.#parts.store.get(name)));
    return names.length > 0 && volumes.every((volume) => this.#isOwn(volume));
  }

  /** Reports whether the sender `from` has failed, and an operator has given up its volumes. This node's copies can then be accepted. */
  async areGivenUp(names: readonly string[], from: string): Promise<boolean> {
    const { taken, copies } = this.#parts;
    const named = names.filter((name) => !isAnonymous(name));
    if (!copies.hasJoined || named.length === 0 || copies.cluster.isLive(from)) return false;
    const volumes = await Promise.all(named.map((name) => taken.received(name, from)));
    return volumes.every((volume) => volume !== undefined && this.#isGivenUp(volume));
  }

  async #beginEpoch(volumes: readonly StoredVolume[], from: string): Promise<void> {
    const { copies } = this.#parts;
    const changes = volumes.flatMap((volume) => {
      const { name, copy } = volume;
      if (copy === undefined) return [];
      const known = copies.cluster.registers.records.get(copy.volumeId);
      if (known === undefined) {
        throw new RuntimeError("unavailable", `Cannot take volume "${name}": this node lacks its record`);
      }
      const to = copies.holding(copy);
      const update = this.#isGivenUp(volume)
        ? takeOver(known, { ...to, restoredAtMs: volume.createdAtMs })
        : handOver(copy, { from, to });
      return { known, update };
    });
    if (changes.length > 0) await copies.cluster.registers.changeAll(changes);
  }

  #isOwn(volume: StoredVolume | undefined): boolean {
    if (volume === undefined || volume.takenFrom !== undefined) return false;
    return isAnonymous(volume.name) || this.#parts.copies.stateOf(volume) === "current";
  }

  #isGivenUp({ name, copy }: StoredVolume): boolean {
    const { cluster, cluster: { registers: { records } } } = this.#parts.copies;
    const register = copy && records.get(copy.volumeId);
    return register?.holder === "" && register.hasOldCopies && register.epoch === copy!.epoch &&
      records.holders(name).length === 0 && cluster.uncertainty() === undefined;
  }
}
