import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { FORCED_UNMOUNT } from "../../../runtime/mirror/contract.ts";
import { hasImage, mirrorsInSync } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import { awaitsSuccessor } from "../../workloads/transfer/hold.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { takesPart } from "./departure.ts";
import { HeldVolume, TICK_MS } from "./held_volume.ts";
import { MountWaits } from "./workload_states/mount_waits.ts";
import { VolumeDirectory } from "./volume_directory.ts";

/** Supervises the volumes that have mirror settings and whose primary copy is on this node. */
export class HeldVolumes implements AsyncDisposable {
  /** Whether this machine is shutting down, and so will unmount all volumes once their workloads have stopped. */
  isShuttingDown = false;
  readonly #context: MirrorContext;
  readonly #waits: MountWaits;
  /**
   * The supervised volumes, by name. A volume that another node has taken over stays here until it is
   * unmounted.
   */
  readonly #volumes = new Map<string, HeldVolume>();
  /** Operations that are still finishing for volumes that this node no longer supervises. */
  readonly #ending = new Set<Promise<void>>();
  /** The running drops of mirrors and unmounts that the shutdown of a machine has caused. */
  readonly #releases = new Set<{ volume: HeldVolume }>();
  /**
   * The timer that triggers the periodic work on all supervised volumes. It is started when the first volume
   * is added.
   */
  #ticks: Disposable | undefined;
  #isClosed = false;

  constructor(context: MirrorContext) {
    this.#context = context;
    this.#waits = new MountWaits(context);
  }

  list(): HeldVolume[] {
    return [...this.#volumes.values()].filter(({ isHeld }) => isHeld);
  }

  /**
   * Returns a volume, and starts supervising it if necessary. Returns undefined if this node is not its
   * primary, or if it has no mirror settings.
   */
  find(name: string): HeldVolume | undefined {
    const known = this.#volumes.get(name);
    if (known?.isHeld) return known;
    const { groups, directories } = this.#context;
    const value = groups.own(name);
    if (value?.mirroring === undefined || value.copyId === "" || this.#isClosed || !directories.hasJoined) {
      return undefined;
    }
    if (known !== undefined) this.#forget(known);
    const volume = new HeldVolume(this.#context, value);
    this.#volumes.set(name, volume);
    this.#ticks ??= repeat(() => this.#tick(), { everyMs: TICK_MS });
    return volume;
  }

  /**
   * Returns a mirrored volume for which this node is the primary. Throws `precondition` for any other volume.
   */
  require(name: string): HeldVolume {
    const volume = this.find(name);
    if (volume !== undefined && hasImage(volume.mount.value)) return volume;
    throw refusal(name, {
      action: "use the copies of",
      reason: 'it is not mirrored, or has just moved to another node; see "hypercore volume list"',
    });
  }

  /**
   * Starts or stops supervising a mirrored volume after its replicated state has changed, depending on
   * whether this node is now its primary.
   */
  follow({ name, mirroring }: Register): void {
    if (mirroring === undefined || this.find(name) !== undefined) return;
    const known = this.#volumes.get(name);
    if (known === undefined) return;
    if (known.mount.isOpen || known.isLeaving) known.mount.endTerm({ isFinal: false });
    else this.#forget(known);
  }

  /** Force-unmounts a volume. Implements `MirroredVolumes.close`. */
  async close(name: string): Promise<void> {
    await this.find(name)?.mount.abort();
  }

  /**
   * Unmounts and cleans up a volume for which this node is no longer the primary. Implements
   * `MirroredVolumes.vacate`.
   */
  async vacate(name: string): Promise<void> {
    const { store, files, directories, groups, manager, note } = this.#context;
    const known = this.#volumes.get(name);
    // Keep the volume while an interrupted move has left one of its workloads stopped here. That workload is
    // removed only after it has started elsewhere; see agent/scheduling/moves/stranded_workloads.ts.
    const isStranded = groups.heldElsewhere([name]).length > 0 && manager.usersOf(name).some(awaitsSuccessor);
    if ((known?.isLeaving || isStranded) && !known?.mount.isOpen) {
      throw refusal(name, { action: "give up", reason: "its move has not finished", code: "unavailable" });
    }
    await directories.lock.run(name, async () => {
      const volume = await store.get(name);
      if (volume === undefined || directories.stateOf(volume) === "current") return;
      if (known !== undefined && !known.isHeld) {
        if (known.mount.isOpen) {
          note(`volume "${name}" ${FORCED_UNMOUNT}, because another node has taken it over`, name);
        }
        await known.mount.force();
        this.#forget(known);
      } else if (volume.copy !== undefined) await files.abortMount(volume.copy.id);
      const directory = new VolumeDirectory(name, this.#context);
      await directory.dropMountPoint();
      // An interrupted conversion to a disk image can leave files in the volume's directory. Mark the volume
      // as a plain directory again, so that these files are set aside like those of any outdated volume.
      if (await directory.hasPlainFiles()) await directory.unmark();
    });
  }

  /**
   * Begins to make the volumes independent of another node, whose machine shuts down. Returns whether one of
   * them still needs that node's copy or vote. Throws `unavailable` while the agent starts.
   */
  async dismiss(nodeId: string): Promise<boolean> {
    const { directories, registers, nodeId: selfId } = this.#context;
    if (!directories.hasJoined) {
      throw cannot("list the mounted volumes", "unavailable", "this node is joining the cluster");
    }
    for (const value of registers.records.registers()) if (value.holder === selfId) this.follow(value);
    const volumes = [...this.#volumes.values()].filter(({ mount }) => takesPart(mount.value, nodeId));
    const needs = await Promise.all(volumes.map(async (volume) => {
      const isMounted = await volume.mount.isMounted();
      const isBusy = this.#releases.values().some((each) => each.volume === volume);
      if (!isMounted || !volume.isHeld || isBusy) return false;
      // If this machine shuts down too, keep all copies in sync until the unmount. Any of them can then serve
      // after the boot, without a comparison.
      if (this.isShuttingDown) return true;
      const mirror = mirrorsInSync(volume.mount.value).find((copy) => copy.nodeId === nodeId);
      if (mirror !== undefined) void this.#release(volume, () => volume.dismiss(mirror));
      return mirror !== undefined;
    }));
    // A volume leaves `#volumes` as soon as its unmount begins, which still needs the mirrors and the voters.
    return needs.includes(true) ||
      this.#releases.values().some(({ volume }) => takesPart(volume.mount.value, nodeId));
  }

  /**
   * Unmounts all volumes for a shutdown of the machine, after their workloads have stopped. Forces the
   * unmounts when `deadline` aborts. Never throws.
   */
  async shutDown(deadline: AbortSignal): Promise<void> {
    this.#isClosed = true;
    await Promise.all(
      Array.from(this.#volumes.values(), (volume) => this.#release(volume, () => volume.shutDown(deadline))),
    );
  }

  /** Stops supervising the volumes. The mounts stay in place for the next agent. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    this.#ticks?.[Symbol.dispose]();
    await Promise.all([...this.#ending, ...this.#volumes.values().map((volume) => volume.end())]);
  }

  #tick(): void {
    for (const volume of this.#volumes.values()) volume.tick();
    this.#waits.update(Array.from(this.#volumes.values(), ({ mount }) => mount));
  }

  async #release(volume: HeldVolume, work: () => Promise<void>): Promise<void> {
    const release = { volume };
    this.#releases.add(release);
    try {
      await work();
    } catch (error) {
      this.#context.log.warn("cannot unmount a volume cleanly for a shutdown", {
        volume: volume.mount.name,
        reason: reasonOf(error),
      });
    } finally {
      this.#releases.delete(release);
    }
  }

  #forget(volume: HeldVolume): void {
    volume.mount.endTerm({ isFinal: true });
    const ending = volume.end().finally(() => this.#ending.delete(ending));
    this.#ending.add(ending);
    if (this.#volumes.get(volume.mount.name) === volume) this.#volumes.delete(volume.mount.name);
  }
}
