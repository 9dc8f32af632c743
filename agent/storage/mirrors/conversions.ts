import { reasonOf } from "../../../runtime/lib/errors.ts";
import { exists, makeDirectory } from "../../../runtime/lib/files.ts";
import { guarded } from "../../../runtime/lib/guard.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { imageUsage, volumeSize } from "../../../runtime/volumes/file_tools.ts";
import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import { nextCopy } from "../volumes/core/epochs.ts";
import { hasImage, wantsImage } from "../volumes/core/mirroring.ts";
import { directoriesAmong, SPACE_CHECK_MS } from "../volumes/directory_copies.ts";
import type { Workload } from "../../workloads/workload.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { amend, beginMirroring, endMirroring } from "./core/steps.ts";
import type { Sizing } from "./sizing.ts";
import type { VolumeMount } from "./volume_mount.ts";

/** Runs `work` while the volume's workloads are stopped. */
type Pause = (work: () => Promise<void>) => Promise<void>;

/**
 * The `Pause` function for a volume that no process uses. It has no workloads to stop, so it just runs
 * `work`.
 */
const UNUSED: Pause = (work) => work();
/** How often a conversion checks that its new disk image still accepts writes, in milliseconds. */
const FLUSH_CHECK_MS = 5_000;
/** Maximum number of remounts for one trim. A mount after an unclean unmount only replays the journal. */
const TRIM_TRIES = 3;

/**
 * Converts a volume between a plain directory and a disk image, or enlarges it, to match its settings. Files
 * are copied while the workloads run, and the last changes while they are stopped. One update of the volume's
 * replicated state then commits the conversion.
 */
export class Conversions {
  /** Why the latest conversion to a disk image failed. Undefined if it did not fail. */
  problem: string | undefined;
  readonly #context: MirrorContext;
  readonly #mount: VolumeMount;
  readonly #sizing: Sizing;
  readonly #turn = new Semaphore(1);
  /**
   * Number of operations in progress that stop the volume's workloads. Such an operation waits for workloads
   * that are starting, so a workload's start must not wait for the operation, or both would deadlock.
   */
  #interrupting = 0;
  /**
   * Workloads whose start has been allowed to use the volume (see {@linkcode remountUnused}). They count as
   * its users even before they have a container, because their processes can run before the container is
   * reported.
   */
  readonly #admitted = new WeakSet<Workload>();
  #failedGrowth: Error | undefined;
  #expectedBytes = 0;

  constructor(context: MirrorContext, { mount, sizing }: { mount: VolumeMount; sizing: Sizing }) {
    this.#sizing = sizing;
    this.#context = context;
    this.#mount = mount;
  }

  /** Reports whether the volume must be resized, or converted between a plain directory and a disk image. */
  async isDue(): Promise<boolean> {
    const mount = this.#mount;
    const { value } = mount;
    const { sizeBytes = 0 } = value.mirroring ?? {};
    if (hasImage(value) !== wantsImage(value.mirroring)) return true;
    if (!mount.isOpen) return false;
    // Check the file system's size. The image grows before its file system does, so the image's size does not
    // show that a resize is complete.
    const state = await mount.copy.primary.fileSystem();
    return state !== undefined && !state.isDamaged && state.filledBytes < sizeBytes;
  }

  /**
   * Converts the volume between a plain directory and a disk image, or resizes it, if its settings require
   * that. This restarts its workloads. If an earlier resize has failed, throws that error instead of
   * restarting the workloads for another attempt.
   */
  async convertIfDue(): Promise<void> {
    if (!await this.isDue()) return;
    if (this.#failedGrowth !== undefined) throw this.#failedGrowth;
    await this.convert();
  }

  /**
   * Converts a volume between a plain directory and a disk image, even if it is in use. Its workloads are
   * restarted.
   */
  convert(): Promise<void> {
    return this.#interrupt(() => this.#convert((work) => this.#withoutUsers(work)));
  }

  /**
   * Remounts a volume with ext4 data journaling once it has gained a second writer, or once a service can write
   * to a directory that was exempted for a database. ext4 cannot change the data mode of an existing mount.
   *
   * The remount restarts the volume's workloads, so it waits until their rollout has finished. A mount made
   * by version 0.4.0 is left to {@linkcode remountUnused}, because an upgrade must not restart anything.
   */
  async remountIfShared(): Promise<void> {
    const { apps, directories, note } = this.#context;
    const { name } = this.#mount;
    if (await this.insufficientMode() !== "unjournaled" || apps.writersOf(name).isRollingOut) return;
    await this.#interrupt(async () => {
      if (await this.insufficientMode() === undefined) return;
      using _sealed = await directories.managedDirectories?.seal([name]);
      await this.#withoutUsers(() => this.#remount());
      const reason = isOfManagedDirectory(name)
        ? "journals all its data, since another service can write to a database's directory"
        : "has several writers and journals its data";
      note(`the services of volume "${name}" have restarted, because it now ${reason}`, name);
    });
  }

  /**
   * Remounts the volume to give the space of its deleted files back to the disks. Its workloads are restarted.
   * Afterwards, `VolumeMount.trimsNext` is still set if no unmount was clean.
   */
  trim(): Promise<void> {
    const { directories, note } = this.#context;
    const mount = this.#mount, { name } = mount;
    return this.#interrupt(async () => {
      using _sealed = await directories.managedDirectories?.seal([name]);
      await this.#withoutUsers(async () => {
        mount.trimsNext = true;
        for (let tries = 0; mount.trimsNext && tries < TRIM_TRIES; tries++) await this.#remount();
      });
      note(`volume "${name}" was mounted again, to give the space of its deleted files back`, name);
    });
  }

  /**
   * Remounts the volume before a workload is created, if the mount has a weaker ext4 data mode than the volume
   * needs. Does nothing if any workload may have files of the volume open.
   */
  async remountUnused(): Promise<void> {
    const { manager, directories } = this.#context;
    const { name } = this.#mount;
    const isUnused = () =>
      this.#interrupting === 0 && !directories.reserved.has(name) &&
      manager.usersOf(name).every((user) =>
        user.container === undefined && user.record.takenFrom === undefined && !this.#admitted.has(user)
      );
    try {
      if (await this.insufficientMode() === undefined || !isUnused()) return;
      await this.#turn.run(async () => {
        // Block writes to the volume's managed directory. This throws while a program on the host has files
        // there open for writing, because the unmount would make its writes fail.
        using _sealed = await directories.managedDirectories?.seal([name]);
        await this.#remount();
      });
    } finally {
      for (const user of manager.usersOf(name)) this.#admitted.add(user);
    }
  }

  /**
   * Returns what is wrong with the current mount if a new mount would give stronger crash guarantees. Otherwise
   * returns undefined.
   */
  async insufficientMode(): Promise<"unjournaled" | "of-0.4.0" | undefined> {
    const mount = this.#mount;
    const state = mount.isOpen ? await mount.copy.primary.fileSystem() : undefined;
    if (state === undefined || state.isDamaged) return undefined;
    if (await mount.journaling.isSufficient(mount.copy.primary, state.dataMode)) return undefined;
    return state.dataMode === undefined ? "of-0.4.0" : "unjournaled";
  }

  /**
   * Converts a volume before its only workload starts, unless {@linkcode convert} is already running. An
   * empty volume is sized for `expectedBytes`.
   */
  async convertUnused(expectedBytes = 0): Promise<void> {
    this.#expectedBytes = expectedBytes;
    if (this.#interrupting === 0) await this.#turn.run(() => this.#convert(UNUSED));
  }

  /**
   * Resolves once no conversion that {@linkcode convertUnused} started is in progress. No process may start
   * on the volume while it is being converted between a plain directory and a disk image.
   */
  async settled(): Promise<void> {
    if (this.#interrupting === 0) await this.idle();
  }

  /** Resolves once all conversions that have begun are finished. */
  idle(signal?: AbortSignal): Promise<void> {
    return this.#turn.run(() => Promise.resolve(), signal);
  }

  /**
   * Runs `work` after any earlier conversion of the volume has finished. Used for conversions that must stop
   * the volume's workloads.
   */
  async #interrupt(work: () => Promise<void>): Promise<void> {
    this.#interrupting++;
    try {
      await this.#turn.run(work);
    } finally {
      this.#interrupting--;
    }
  }

  async #convert(pause: Pause): Promise<void> {
    const mount = this.#mount;
    this.#failedGrowth = this.problem = undefined;
    await mount.open();
    if (!await this.isDue()) return;
    if (!hasImage(mount.value)) {
      await this.#toCopy(pause).catch((error) => {
        this.problem = reasonOf(error);
        throw error;
      });
    } else if (!wantsImage(mount.value.mirroring)) await this.#toDirectory(pause);
    else await this.#grow(pause);
  }

  async #grow(pause: Pause): Promise<void> {
    const mount = this.#mount;
    const { sizeBytes } = mount.value.mirroring!;
    const failure = (reason: string) => refusal(mount.name, { action: "resize", reason });
    const isGrown = await mount.grow().catch((error) => {
      throw failure(`${reasonOf(error)}; its node keeps trying`);
    });
    if (!isGrown) await pause(() => this.#remount());
    if (((await mount.copy.primary.fileSystem())?.filledBytes ?? 0) >= sizeBytes) return;
    this.#failedGrowth = failure(
      `its file system has not grown; the log of node "${mount.value.holderName}" has the reason`,
    );
    throw this.#failedGrowth;
  }

  async #toCopy(pause: Pause): Promise<void> {
    const { files, store, directories, operations, signal } = this.#context;
    const mount = this.#mount;
    const { name, directory, primary } = mount;
    const { register } = await directories.require(name);
    const dir = directory.data;
    // Remove any disk image left by an interrupted conversion of this volume to a mirrored volume.
    await files.remove(primary.copyId);
    const lack = await files.refusal(0);
    const dataBytes = lack === undefined && await exists(dir)
      ? await volumeSize(dir, signal)
      : this.#expectedBytes;
    await files.reclaim(dataBytes);
    const reason = lack ?? await files.refusal(dataBytes);
    if (reason !== undefined) {
      throw refusal(name, { action: "convert", reason: `its node cannot store a copy: ${reason}` });
    }
    const sizeBytes = await this.#sizing.firstSize(register, dataBytes);
    await files.create(nextCopy(register, primary.copyId), {
      sizeBytes,
      journalsByInode: isOfManagedDirectory(name),
    });
    let isProposed = false;
    try {
      const { primary: primaryCopy } = mount.copy;
      using operation = operations.begin(name, { kind: "conversion", totalBytes: dataBytes });
      using copy = primaryCopy.copyFiles("in", dir, { onProgress: operation.report });
      if (pause !== UNUSED) {
        // Make a first copy into the disk image while the workloads still run. Unmounting the image
        // afterwards drops the files from the kernel's cache, so that the final unmount, for which the
        // workloads are stopped, is fast.
        await this.#fillImage(copy.prepare);
        await primaryCopy.mount([]);
        // Before stopping the workloads, verify that a majority of the volume's voters is reachable, by
        // making an empty change to the volume's replicated state. Without a majority, the workloads could
        // not start again.
        await mount.change(amend(primary, {}));
      }
      using _sealed = await directories.managedDirectories?.seal([name]);
      await pause(async () => {
        await this.#fillImage(copy.finish);
        await this.#remount(async () => {
          const volume = await store.get(name);
          if (volume?.copy?.id !== primary.copyId || volume.isReleased) {
            throw refusal(name, { action: "convert", reason: "it was moved or replaced" });
          }
          isProposed = true;
          await directory.mark();
          await mount.change(beginMirroring(primary, Date.now(), sizeBytes));
        });
      });
    } finally {
      if (!isProposed) await files.remove(primary.copyId);
    }
  }

  /** Mounts the new disk image, runs `pass` to copy the volume's files into it, and unmounts it again. */
  async #fillImage(pass: (signal: AbortSignal) => Promise<void>): Promise<void> {
    const { store, signal } = this.#context;
    const { name, directory, journaling, copy: { primary: primaryCopy } } = this.#mount;
    const failure = (reason: string) => refusal(name, { action: "convert", reason });
    if (!await exists(directory.data)) {
      if ((await store.get(name))?.workload !== "") throw failure("its data is missing");
      return void await primaryCopy.unmount();
    }
    if (await primaryCopy.fileSystem() === undefined) await primaryCopy.mount([]);
    // Flush the disk image periodically, to detect whether its writes have stalled. Nothing else monitors
    // this temporary mount, so a stall would otherwise hang the conversion forever.
    const flush = { everyMs: FLUSH_CHECK_MS, check: (signal: AbortSignal) => primaryCopy.flush(signal) };
    const fill = async (signal: AbortSignal) => {
      const { databases } = await journaling.paths();
      await journaling.beforeFilling(primaryCopy, await directoriesAmong(databases, directory.data));
      await pass(signal);
    };
    await guarded(fill, { checks: [this.#spaceCheck, flush], unblock: () => primaryCopy.abort(), signal });
    if (!await primaryCopy.unmount()) throw failure("its copy cannot be written");
  }

  /** A periodic check that aborts a conversion before it uses up the disk reserve that the workloads need. */
  get #spaceCheck() {
    const check = async () => {
      await this.#context.files.reclaim(0);
      if (await this.#context.files.freeBytes() > 0) return;
      const reason = "the disk of its node has filled up; free space there, and try again";
      throw refusal(this.#mount.name, { action: "convert", reason, code: "exhausted" });
    };
    return { everyMs: SPACE_CHECK_MS, check };
  }

  async #toDirectory(pause: Pause): Promise<void> {
    const mount = this.#mount;
    const { directory, primary } = mount;
    using scope = mount.whileOpen();
    const pass = { checks: [this.#spaceCheck], signal: scope.signal };
    const totalBytes = (await imageUsage(directory.data))?.bytes;
    using operation = this.#context.operations.begin(mount.name, { kind: "conversion", totalBytes });
    using copy = mount.copy.primary.copyFiles("out", directory.plain, { onProgress: operation.report });
    let isProposed = false;
    try {
      await makeDirectory(directory.plain);
      if (pause !== UNUSED) {
        await guarded(copy.prepare, pass);
        await mount.change(amend(primary, {}));
      }
      using _sealed = await this.#context.directories.managedDirectories?.seal([mount.name]);
      await pause(async () => {
        await guarded(copy.finish, pass);
        pass.signal.throwIfAborted();
        isProposed = true;
        await this.#remount(async () => {
          // Fail if the directory with the files copied out of the disk image is gone. A remount of the
          // volume during the conversion deletes that directory.
          if (!await exists(directory.plain)) {
            throw refusal(mount.name, { action: "convert", reason: "it was interrupted" });
          }
          await mount.change(endMirroring(primary));
        });
      });
    } finally {
      if (!isProposed) await directory.dropPlain();
    }
  }

  async #remount(between?: () => Promise<unknown>): Promise<void> {
    await this.#mount.flush();
    await this.#mount.close({ next: between });
    await this.#mount.open();
  }

  async #withoutUsers(work: () => Promise<void>): Promise<void> {
    const { directories, directories: { reserved }, manager } = this.#context;
    const { name } = this.#mount;
    await this.#mount.flush();
    if (reserved.has(name)) throw refusal(name, { action: "convert", reason: reserved.get(name)! });
    reserved.set(name, "it is being converted");
    try {
      await manager.stopVolumeUsers([name], `its volume "${name}" is being converted`);
      await work();
    } finally {
      reserved.delete(name);
      directories.settleSoon(name);
      // Restart the volume's workloads, unless a move to another node is keeping any of them stopped.
      if (manager.usersOf(name).every(({ hold }) => hold === undefined)) await manager.resumeUsers([name]);
    }
  }
}
