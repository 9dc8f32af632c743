import { existsSync } from "node:fs";
import { open, statfs } from "node:fs/promises";
import { basename } from "node:path";
import type { DiskLevel } from "../kernel/disk_level.ts";
import { readCounters, readIfThere } from "../kernel/kernel_files.ts";
import { hasCapability } from "../lib/processes.ts";
import { type ForeignFile, openRoot } from "../trees/foreign_trees.ts";
import { touchAndSync } from "../trees/perl_calls.ts";
import { sleep, untilAborted } from "../lib/async.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { ignoreMissing, readIfExists } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { readMounts } from "../lib/mounts.ts";
import { liveMountsIn, openMount } from "../managed_directories/layers.ts";
import { mountId, readMountTable } from "../volumes/mount_table.ts";
import { killSandboxesOn, sandboxed } from "../volumes/sandbox.ts";
import { type CopyContext, run } from "./context.ts";
import type { DataMode, DataOptions, FileSystemState, SpaceLimits } from "./contract.ts";
import { ExemptDirectories } from "./exempt_directories.ts";
import { INODE_BYTES } from "./image.ts";
import { detach, removeFuseFile } from "./path/fuse_file.ts";
import {
  deleteUnusedLoops,
  type LoopMode,
  mountOnLoop,
  resizeQueue,
  shortenQueue,
} from "./path/loop_device.ts";
import { hasJournaledRoot, readSuperblock } from "./superblock.ts";
import type { SystemCalls } from "./system_calls.ts";

/**
 * How long to wait for the last user to release the file system before it is checked with e2fsck, in
 * milliseconds.
 */
const RELEASE_MS = 3_000;
/**
 * How long an unmount waits for the file system to be released, in milliseconds. After that, it kills the
 * agent's helper programs that use the file system, and makes the I/O of all other programs fail.
 */
const HELPERS_MS = 200;
/** Index of the number of requests in flight, in a block device's `stat` file. */
const IN_FLIGHT_FIELD = 8;
const POLL_MS = 10;
const SECTOR_BYTES = 512;
/**
 * Name of the directory with the volume's files. The files are not in the file system's root, because
 * databases reject a directory that contains `lost+found`.
 */
export const FILES = "data";
/**
 * Mount option that serves as a marker: we set it when we mount a file system read-only because it is beyond
 * repair. It distinguishes this case from a file system that the kernel has made read-only.
 */
const DAMAGED = "errors=continue";
/**
 * ext4's mount options for each journaling mode of a volume. ext4's default `dioread_nolock` is avoided,
 * because it lets a rename become durable before the content of the file.
 *
 * `data=journal` adds network round trips to each commit. `journal_async_commit` would save them, but is not
 * safe with `metadata_csum`: if a crash leaves the last transaction with its commit block and without one of
 * its other blocks, the kernel refuses to mount the file system.
 *
 * ext4 ignores an inode's journaling flag unless the mount has `nodelalloc`.
 * See tools/upstream-bugs/ext4-renamed-file-is-zeros.sh and tools/upstream-bugs/ext4-sync-pads-other-log.sh.
 */
const DATA_OPTIONS: Record<DataMode, string[]> = {
  ordered: ["dioread_lock"],
  journaled: ["data=journal"],
  "by-inode": ["nodelalloc", "dioread_lock"],
};
/** Block size of the file system in bytes, and the maximum number of blocks that ext4 reserves for itself. */
const [EXT4_BLOCK_BYTES, RESERVED_BLOCKS] = [4_096, 4_096];
/**
 * Mount option to use while the file system grows, so that its new inode tables are hardly written. With
 * `noinit_itable`, the kernel would zero them all during the resize. With this option it zeroes them in the
 * background instead, and the large number makes that extremely slow.
 */
const LAZY_TABLES = "init_itable=100000";
/**
 * Environment variables for running e2fsprogs in a sandbox. There it can neither read the mount table, nor
 * detect that the kernel accepts inode tables that are not zeroed.
 */
const OFFLINE = ["EXT2FS_NO_MTAB_OK=1", "RESIZE2FS_FORCE_LAZY_ITABLE_INIT=1"];
const CAP_SYS_RESOURCE = 24n;

/**
 * The ext4 file system of a mirrored volume. It is mounted through a loop device from a FUSE file that a QEMU
 * daemon provides. The content is untrusted, because another node may have written any byte of it. No method
 * blocks the agent's main thread on the volume.
 */
export class FileSystem {
  readonly exempt: ExemptDirectories;
  readonly #calls: SystemCalls;
  readonly #log: Log;
  readonly #device: string;
  /**
   * Mount point of the volume's whole file system. `#files`, below, is the mount point of only the volume's
   * files.
   */
  readonly #root: string;
  readonly #files: string;
  /**
   * Path of the file that lists the directories at which {@linkcode bind} has mounted the volume, each
   * followed by a zero byte.
   */
  readonly #targets: string;
  /** Name of the loop device, once it was looked up. */
  #loop: string | undefined;
  /** Content of the loop device's `stat` file at the last call of {@linkcode isIdle}. */
  #counters = "";
  /**
   * Whether the next mount must run e2fsck first, even if the kernel could not record an error in the
   * superblock.
   */
  #needsCheck = false;
  /** The latest {@linkcode SpaceLimits.filesBytes} of this mount. */
  #filesBytes = Infinity;

  constructor(
    { dir, calls, log }: Pick<CopyContext, "dir" | "calls" | "log">,
    device: string,
  ) {
    this.#calls = calls;
    this.#log = log;
    this.#device = device;
    this.#root = `${dir}/root`;
    this.#targets = `${dir}/targets`;
    this.#files = `${dir}/files`;
    this.exempt = new ExemptDirectories({ root: this.#root, files: FILES });
  }

  /**
   * The file system's mount point (`root`), and the directory in it that has the volume's files (`files`).
   */
  get paths(): { root: string; files: string } {
    return { root: this.#root, files: `${this.#root}/${FILES}` };
  }

  get isMounted(): boolean {
    return this.loopName() !== undefined;
  }

  /**
   * Mounts the file system. Checks it first if it has errors, and grows it if it is smaller than
   * `capacityBytes`. A file system that cannot grow keeps its size. A file system that cannot be repaired is
   * mounted read-only.
   */
  async mount(
    capacityBytes: number,
    signal: AbortSignal,
    { loopMode, dataMode = "ordered", journaledPaths = [] }: { loopMode: LoopMode } & DataOptions,
  ): Promise<void> {
    const mountAs = (dataMode: DataMode) => this.#mount(capacityBytes, signal, { loopMode, dataMode });
    if (dataMode !== "by-inode") return await mountAs(dataMode);
    if (!await untilAborted(hasJournaledRoot(this.#device), signal)) return await mountAs("journaled");
    await mountAs("by-inode");
    if (await this.#isDamaged()) return;
    let reason = "a service can write to a database's directory, or to a former one";
    try {
      if (await untilAborted(this.exempt.areJournaled(journaledPaths), signal)) return;
    } catch (error) {
      signal.throwIfAborted();
      reason = reasonOf(error);
    }
    this.#log.info("a volume journals all its data", { device: this.#device, reason });
    await this.#unmountUnused(signal);
    await mountAs("journaled");
  }

  async #mount(
    capacityBytes: number,
    signal: AbortSignal,
    { loopMode, dataMode }: { loopMode: LoopMode; dataMode: DataMode },
  ): Promise<void> {
    const mount = async () => {
      await Deno.mkdir(this.#root, { recursive: true });
      signal.throwIfAborted();
      const options = DATA_OPTIONS[dataMode];
      await untilAborted(mountOnLoop(this.#device, { at: this.#root, mode: loopMode, options }), signal);
      await untilAborted(this.#shortenQueue(loopMode), signal);
      await this.#reuseFreedBlocks();
      return await untilAborted(readSuperblock(this.#loopDevice), signal);
    };
    const tolerate = (error: unknown) => {
      signal.throwIfAborted();
      this.#log.error("cannot repair or grow a file system", {
        device: this.#device,
        reason: reasonOf(error),
      });
    };
    let found = await untilAborted(readSuperblock(this.#device), signal);
    // If the superblock shows no errors, mount the file system and read the superblock again. Mounting
    // replays the journal, which can contain a newer superblock that does show errors.
    if (!found.hasErrors) found = await mount();
    const isSmall = found.filledBytes < capacityBytes;
    if (
      this.#needsCheck || found.hasErrors ||
      (isSmall && await this.grow(capacityBytes, signal).catch(tolerate) === false)
    ) {
      if (this.isMounted) await this.#unmountUnused(signal);
      // Use `-y` after an interrupted resize2fs, which leaves damage that e2fsck does not repair with `-p`.
      const mode = isSmall && found.hasErrors ? "-y" : "-p";
      try {
        await run(this.#offline("e2fsck", "-f", mode), { signal, maxCode: 1 });
        if (isSmall) await run([...this.#offline("resize2fs"), `${capacityBytes / 1_024}K`], { signal });
      } catch (error) {
        tolerate(error);
      }
      this.#needsCheck = false;
      if ((await mount()).hasErrors) {
        await run(["mount", "-o", `remount,ro,${DAMAGED}`, "--", this.#root], { signal });
      }
    }
    await this.#inRoot(async (root) => {
      if (await root.stat(FILES) === undefined) await root.makeDirectory(FILES);
      await requireFiles(root);
    }, signal);
  }

  /** Returns a host path at which the volume's files are mounted, for use by sandboxed programs. */
  async files(signal: AbortSignal): Promise<string> {
    await this.bind(this.#files, signal);
    return this.#files;
  }

  /** Bind-mounts the volume's files at `target`, unless they are already mounted there. */
  async bind(target: string, signal: AbortSignal): Promise<void> {
    await Deno.mkdir(target, { recursive: true });
    if (this.#mountPoints().includes(await Deno.realPath(target))) return;
    await Deno.writeTextFile(this.#targets, `${target}\0`, { append: true });
    await this.#inRoot(async (root) => {
      await requireFiles(root);
      using files = root.open(FILES);
      await run(["mount", "--no-canonicalize", "--bind", "--", files.path, target], { signal });
    }, signal);
  }

  /**
   * Grows the mounted file system to `capacityBytes`. Returns false if the agent lacks CAP_SYS_RESOURCE,
   * which an online resize needs. The file system then grows at its next mount.
   */
  async grow(capacityBytes: number, signal: AbortSignal): Promise<boolean> {
    const loop = this.#loopDevice;
    await run(["losetup", "--set-capacity", loop], { signal });
    const remount = (option: string) =>
      run(["mount", "-o", `remount,${option}`, "--", this.#root], { signal });
    await remount(LAZY_TABLES);
    try {
      await run(["resize2fs", loop, `${capacityBytes / 1_024}K`], { signal });
      return true;
    } catch (error) {
      if (!/Permission denied/.test(reasonOf(error))) throw error;
      return false;
    } finally {
      await remount("noinit_itable");
    }
  }

  /**
   * Implements `Primary.limit`, by reserving the remaining space. Not even root can use the reserved space.
   * `takenBytes` is the space that the disk image takes now.
   */
  async limit({ filesBytes, imageBytes }: SpaceLimits, takenBytes: number): Promise<void> {
    const { blocks, bfree, files, ffree } = await statfs(this.#root);
    // Space that files have reserved without writing it takes no room in the image. Inodes do, but are no part of
    // the used blocks. Any other space of the image belongs to deleted files, whose place new files take.
    const unwrittenBytes = (blocks - bfree) * EXT4_BLOCK_BYTES - await this.#dirtyBytes() - takenBytes;
    const fittingBytes = imageBytes + Math.max(unwrittenBytes, -INODE_BYTES * (files - ffree));
    const reserved = reservedBlocks(blocks, Math.min(filesBytes, Math.max(0, fittingBytes)));
    await Deno.writeTextFile(`/sys/fs/ext4/${this.loopName()}/reserved_clusters`, String(reserved));
    this.#filesBytes = filesBytes;
  }

  /**
   * Returns the file system's free and total space and inodes; undefined if it is not mounted. Only the limit for
   * the files counts, because a larger file system would not lift the limit for the image.
   */
  async level(): Promise<DiskLevel | undefined> {
    if (!this.isMounted) return undefined;
    const { blocks, bfree, bsize, files, ffree } = await statfs(this.#root);
    const freeBytes = Math.max(0, bfree - reservedBlocks(blocks, this.#filesBytes)) * bsize;
    return { free: { bytes: freeBytes, inodes: ffree }, total: { bytes: blocks * bsize, inodes: files } };
  }

  /** Returns the space that the files use, in bytes. The file system must be mounted. */
  async usedBytes(): Promise<number> {
    const { blocks, bfree, bsize } = await statfs(this.#root);
    return (blocks - bfree) * bsize;
  }

  /** Returns how much of the files' space is only in the page cache so far, at most. */
  async #dirtyBytes(): Promise<number> {
    if ((await this.#options()).includes("delalloc")) {
      const blocks = await readIfThere(`/sys/fs/ext4/${this.loopName()}/delayed_allocation_blocks`);
      return Number(blocks) * EXT4_BLOCK_BYTES;
    }
    // Without delayed allocation, the kernel has only a figure for the whole machine.
    return 1_024 * Number(/^Dirty: +(\d+)/m.exec(await readIfThere("/proc/meminfo"))?.[1] ?? 0);
  }

  /** Returns the state of the file system, or undefined if it is not mounted. */
  async state(): Promise<FileSystemState | undefined> {
    if (!this.isMounted) return undefined;
    const [{ filledBytes }, options] = await Promise.all([readSuperblock(this.#loopDevice), this.#options()]);
    const isDamaged = options.includes(DAMAGED);
    return {
      filledBytes,
      isDamaged,
      growsMounted: hasCapability(CAP_SYS_RESOURCE),
      dataMode: dataModeOf(options),
    };
  }

  /**
   * Returns whether the kernel rejects writes because of a file system error. Reads the error count, because
   * the mount flags do not show this on all kernels.
   */
  async hasFailed(): Promise<boolean> {
    const errors = Number(readCounters(`/sys/fs/ext4/${this.loopName()}/errors_count`));
    const hasFailed = errors > 0 && !await this.#isDamaged();
    this.#needsCheck ||= hasFailed;
    return hasFailed;
  }

  /** Returns whether the volume's loop device has requests in flight. */
  isBusy(): boolean {
    return /[1-9]/.test(readCounters(`/sys/block/${this.loopName()}/inflight`));
  }

  /** Returns the counters of the loop device, as a string that changes with each request. */
  counters(): string {
    return readCounters(`/sys/block/${this.loopName()}/stat`);
  }

  /** Returns whether the loop device has had no request since the previous call, and has none in flight. */
  isIdle(): boolean {
    const before = this.#counters;
    this.#counters = this.counters();
    return this.#counters === before && before.trim().split(/\s+/)[IN_FLIGHT_FIELD] === "0";
  }

  /** Returns the number of reads and writes that the loop device has completed; see the kernel's Documentation/block/stat.rst. */
  async completedRequests(): Promise<number> {
    const stat = await readIfThere(`/sys/block/${this.loopName()}/stat`);
    const [reads, , , , writes = 0] = stat.trim().split(/\s+/).map(Number);
    return reads + writes;
  }

  /** Returns the number of bytes that the loop device has written. */
  writtenBytes(): number {
    return SECTOR_BYTES * Number(this.counters().trim().split(/\s+/)[6] ?? 0);
  }

  /** Returns whether the loop device bypasses the page cache of its backing file. */
  hasDirectIo(): boolean {
    return Number(readCounters(`/sys/block/${this.loopName()}/loop/dio`)) === 1;
  }

  /** Discards the free extents of at least `minBytes` between two offsets. Does nothing if the file system is damaged. */
  async trim(
    { start, end, minBytes }: { start: number; end: number; minBytes: number },
    signal: AbortSignal,
  ): Promise<void> {
    if (!this.isMounted || await this.#isDamaged()) return;
    const range = [`--offset=${start}`, `--length=${end - start}`, `--minimum=${minBytes}`];
    await run(["fstrim", ...range, "--", this.#root], { signal });
  }

  /**
   * Switches the loop device between a long request queue, for throughput, and a short one, for low commit
   * latency. Only for mounts whose commits take a single network round trip.
   */
  async resizeQueue(isLong: boolean, signal: AbortSignal): Promise<void> {
    if (this.isMounted) await resizeQueue(this.loopName()!, isLong, signal);
  }

  /** Flushes the file system's dirty pages. */
  sync(signal: AbortSignal): Promise<void> {
    return run(["sync", "--file-system", "--", this.#root], { signal });
  }

  /**
   * Forces a commit of the ext4 journal, which makes all changes of file names and attributes durable. Does
   * so by making one more change and syncing it.
   */
  commit(signal: AbortSignal): Promise<void> {
    return run(touchAndSync(this.#root), { signal });
  }

  /**
   * Flushes and unmounts the file system. If a program on the host or another mount namespace still uses it,
   * shuts it down instead, which leaves the device equally clean. Only {@linkcode remove} may be called after
   * such a shutdown.
   */
  async unmount(signal: AbortSignal): Promise<void> {
    const loop = this.loopName()!;
    const device = (await readIfThere(`/sys/block/${loop}/dev`)).trim();
    await this.#uncover(signal);
    await this.sync(signal);
    await this.#detach(signal);
    if (await this.#isReleased(loop, { waitMs: HELPERS_MS, signal })) return;
    await killSandboxesOn(device);
    // Keep the loop device open, so that it stays attached to this file and no other volume can get it
    // meanwhile.
    await using opened = await open(`/dev/${loop}`).catch(() => undefined); // the open fails if the loop device is being deleted
    if (await this.#isReleased(loop, { waitMs: 0, signal })) return;
    if (opened === undefined) throw new Error("the file system is still in use");
    // The file system was unmounted, but some program still has files open on it. Mount it again, because the
    // ioctl that shuts it down needs an open directory on it. Keep this mount until the daemon behind the
    // loop device has exited, because the last unmount would write to the device again.
    await Deno.mkdir(this.#root, { recursive: true });
    await run(["mount", "-t", "ext4", "-o", "nosuid,nodev,noinit_itable", "--", `/dev/${loop}`, this.#root], {
      signal,
    });
    if (!await untilAborted(this.#shutDown({ isFlushed: true }), signal)) {
      throw new Error("the file system is still in use");
    }
    await run(["sync", "--data", "--", `/dev/${loop}`], { signal });
  }

  /**
   * Removes all mounts, including the FUSE file behind the loop device, and makes open files fail. The QEMU
   * daemon that serves that FUSE file must have exited, or these steps could block.
   */
  async remove(): Promise<void> {
    this.#filesBytes = Infinity;
    await this.#uncover();
    if (this.isMounted) await this.#shutDown({ isFlushed: false });
    await this.#detach();
    await removeFuseFile(this.#device);
    await deleteUnusedLoops(this.#calls);
  }

  get #loopDevice(): string {
    return `/dev/${this.loopName()}`;
  }

  /**
   * Unmounts the file system so that e2fsck can run, or its data mode can change. It must not have been
   * bind-mounted yet. Throws if a new mount namespace still holds it.
   */
  async #unmountUnused(signal: AbortSignal): Promise<void> {
    const loop = this.loopName()!;
    await this.#detach(signal);
    if (!await this.#isReleased(loop, { waitMs: RELEASE_MS, signal })) {
      throw new Error("the file system is still in use");
    }
  }

  /**
   * Waits up to `waitMs` until the kernel has detached a loop device from the volume, which happens when the
   * last user releases the file system. Returns false on timeout.
   */
  async #isReleased(
    loop: string,
    { waitMs, signal }: { waitMs: number; signal: AbortSignal },
  ): Promise<boolean> {
    const endMs = performance.now() + waitMs;
    while (await readIfThere(`/sys/block/${loop}/loop/backing_file`) === `${this.#device}\n`) {
      if (performance.now() >= endMs) return false;
      await sleep(POLL_MS, signal);
    }
    return true;
  }

  /** Shuts the file system down, so that all further I/O fails; see `SystemCalls.shutDown`. */
  async #shutDown(options: { isFlushed: boolean }): Promise<boolean> {
    await using root = await open(this.#root).catch(() => undefined); // the open fails if the underlying block device has failed
    // Verify that the opened directory really is the volume's mount. If the volume were not mounted there,
    // the call below would shut down the host's own file system.
    const isOwn = root !== undefined &&
      readMountTable().some(({ id, path }) => path === this.#root && id === mountId(root.fd));
    return isOwn && await this.#calls.shutDown(root.fd, options);
  }

  /**
   * Lazily unmounts this file system from all managed directories, so that access to their paths fails. A
   * mount can be missed if a local user renames its path meanwhile. Access through such a mount fails later,
   * when the file system is shut down.
   */
  async #uncover(signal?: AbortSignal): Promise<void> {
    const table = readMountTable();
    const own = table.find(({ path }) => path === this.#root);
    for (const cover of liveMountsIn(table).filter(({ device }) => device === own?.device)) {
      try {
        using opened = openMount(cover);
        await detach(opened.path, signal);
      } catch (error) {
        this.#log.debug("cannot unmount a managed directory", { path: cover.path, reason: reasonOf(error) });
      }
    }
  }

  #shortenQueue(mode: LoopMode): Promise<void> {
    return shortenQueue(this.loopName()!, mode).catch((error) =>
      this.#log.warn("cannot shorten the I/O queue of a volume, so bulk writes can delay its commits", {
        device: this.#device,
        reason: reasonOf(error),
      })
    );
  }

  /**
   * Turns off ext4's stream allocator. It places each large file after the previous one instead of reusing
   * freed blocks, so the sparse disk images would fill up with the data of deleted files.
   */
  async #reuseFreedBlocks(): Promise<void> {
    const setting = `/sys/fs/ext4/${this.loopName()}/mb_stream_req`;
    await Deno.writeTextFile(setting, String(2 ** 31 - 1)).catch((error) =>
      this.#log.warn("cannot make a volume reuse the space of deleted files first", {
        device: this.#device,
        reason: reasonOf(error),
      })
    );
  }

  async #isDamaged(): Promise<boolean> {
    return (await this.#options()).includes(DAMAGED);
  }

  /** Returns all mount options that are in effect, including the defaults. */
  async #options(): Promise<string[]> {
    return (await readIfThere(`/proc/fs/ext4/${this.loopName()}/options`)).split("\n");
  }

  /**
   * Runs `work` on the file system's root directory. Rejects as soon as `signal` aborts, even if the volume
   * is stalled.
   */
  #inRoot<T>(work: (root: ForeignFile) => Promise<T>, signal: AbortSignal): Promise<T> {
    const withRoot = async () => {
      using root = openRoot(this.#root);
      return await work(root);
    };
    return untilAborted(withRoot(), signal);
  }

  /**
   * Returns the command that runs an e2fsprogs program on the unmounted device, in a sandbox where it can
   * access nothing else.
   */
  #offline(...command: string[]): string[] {
    const { program, args } = sandboxed(
      { program: "env", args: [...OFFLINE, ...command, this.#device] },
      { writable: [this.#device] },
    );
    return [program, ...args];
  }

  async #detach(signal?: AbortSignal): Promise<void> {
    for (let paths; (paths = this.#mountPoints()).length > 0;) await detach(paths.at(-1)!, signal);
    const targets = (await readIfExists(this.#targets) ?? "").split("\0");
    // Remove the mount point directories. This also unmounts the volume in other mount namespaces that have
    // inherited these mounts.
    const points = [...new Set(targets), this.#root].filter((path) => existsSync(path));
    if (points.length > 0) await run(["rmdir", "--ignore-fail-on-non-empty", "--", ...points], { signal });
    await Deno.remove(this.#targets).catch(ignoreMissing);
    this.#loop = undefined;
  }

  /**
   * Returns the paths at which the file system or a part of it is mounted, oldest first. Managed directories
   * are not included.
   */
  #mountPoints(): string[] {
    const mounts = readMountTable();
    const own = mounts.find(({ path }) => path === this.#root);
    const covers = liveMountsIn(mounts);
    return mounts.filter((each) => each.device === own?.device && !covers.includes(each)).map(({ path }) =>
      path
    );
  }

  loopName(): string | undefined {
    if (this.#loop !== undefined || !existsSync(this.#root)) return this.#loop;
    const own = readMounts().find(({ path }) => path === this.#root);
    return this.#loop = own && basename(Deno.readLinkSync(`/sys/dev/block/${own.device}`));
  }
}

/**
 * Throws `precondition` unless the entry that holds the volume's files is a directory. As a side effect, the
 * kernel caches the entry, so opening it afterwards does not block.
 */
export async function requireFiles(root: ForeignFile): Promise<void> {
  if ((await root.stat(FILES))?.isDirectory) return;
  const reason =
    `"${FILES}" in its file system is not a directory, so the copy is damaged or forged; restore a backup`;
  throw cannot("mount a mirrored volume", "precondition", reason);
}

function dataModeOf(options: readonly string[]): DataMode | undefined {
  if (options.includes("data=journal")) return "journaled";
  if (options.includes("dioread_nolock")) return undefined;
  return options.includes("nodelalloc") ? "by-inode" : "ordered";
}

/** Returns how many of a file system's blocks to reserve so that `limitBytes` remain. By default, ext4 reserves 2 %. */
function reservedBlocks(blocks: number, limitBytes: number): number {
  return Math.floor(Math.max(blocks - limitBytes / EXT4_BLOCK_BYTES, Math.min(blocks / 50, RESERVED_BLOCKS)));
}
