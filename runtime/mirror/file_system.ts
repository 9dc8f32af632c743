import { existsSync } from "node:fs";
import { open, statfs } from "node:fs/promises";
import { basename } from "node:path";
import { readCounters, readIfThere } from "../container/lost_processes.ts";
import { type DiskLevel, diskLevelOf } from "../disk_level.ts";
import { type ForeignFile, openRoot } from "../files/foreign_trees.ts";
import { touchAndSync } from "../files/perl_calls.ts";
import { sleep, untilAborted } from "../lib/async.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, readIfExists } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { readMounts } from "../lib/mounts.ts";
import { liveMountsIn, openMount } from "../covers/layers.ts";
import { mountId, readMountTable } from "../volumes/mount_table.ts";
import { killSandboxesOn, sandboxed } from "../volumes/sandbox.ts";
import { type CopyContext, run } from "./context.ts";
import type { DataMode, FileSystemState } from "./contract.ts";
import { detach, removeFuseFile } from "./path/fuse_file.ts";
import {
  deleteUnusedLoops,
  type LoopMode,
  mountOnLoop,
  resizeQueue,
  shortenQueue,
} from "./path/loop_device.ts";
import { readSuperblock } from "./superblock.ts";
import type { SystemCalls } from "./system_calls.ts";

/** Time for which a check waits for the last user of the file system, milliseconds. */
const RELEASE_MS = 3_000;
/** Time after which an unmount ends the programs with which the agent reads or edits files there, and fails all others, milliseconds. */
const HELPERS_MS = 200;
/** Index of the number of waiting requests in a block device's `stat`. */
const IN_FLIGHT_FIELD = 8;
const POLL_MS = 10;
const SECTOR_BYTES = 512;
/** Name of the directory with the volume's files. They are not in the root, whose `lost+found` databases refuse. */
export const FILES = "data";
/** Mount option that tells a file system that could not be repaired from one that the kernel has made read-only. */
const DAMAGED = "errors=continue";
/**
 * Mount options of each mode. With the default `dioread_nolock`, a rename can become durable before the content of its file.
 *
 * `journal_async_commit` would save the additional round trips of `data=journal`, but is not safe with `metadata_csum`. If a crash leaves
 * the last transaction with its commit block and without one of its other blocks, the kernel refuses to mount the file system.
 */
const DATA_OPTIONS: Record<DataMode, string[]> = { ordered: ["dioread_lock"], journaled: ["data=journal"] };
/** Size of a block of the file system, bytes, and the most blocks that ext4 reserves for itself. */
const [EXT4_BLOCK_BYTES, RESERVED_BLOCKS] = [4_096, 4_096];
/** Mount option during a growth. With `noinit_itable` the kernel would zero all new inode tables at once; the number slows its lazy zeroing. */
const LAZY_TABLES = "init_itable=100000";
/** Environment of e2fsprogs in a sandbox, where it sees neither the mounts nor that the kernel accepts inode tables that are not zeroed. */
const OFFLINE = ["EXT2FS_NO_MTAB_OK=1", "RESIZE2FS_FORCE_LAZY_ITABLE_INIT=1"];
const CAP_SYS_RESOURCE = 24n;

/**
 * The ext4 file system on the front end's FUSE file. Another node may have written any of its bytes, so its content is untrusted. No
 * call blocks the agent's main thread on the volume.
 */
export class FileSystem {
  readonly #calls: SystemCalls;
  readonly #log: Log;
  readonly #device: string;
  /** Mount points of the whole file system, and of the volume's files. */
  readonly #root: string;
  readonly #files: string;
  /** File with the targets of {@linkcode bind}, each followed by a zero byte. */
  readonly #targets: string;
  /** Name of the loop device, once it was looked up. */
  #loop: string | undefined;
  /** The loop device's `stat` at the latest {@linkcode isIdle}. */
  #counters = "";
  /** Whether the next mount begins with a check, even if the kernel could not record its error. */
  #needsCheck = false;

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
  }

  /** The mount point, and the directory in it that has the volume's files. */
  get paths(): { root: string; files: string } {
    return { root: this.#root, files: `${this.#root}/${FILES}` };
  }

  get isMounted(): boolean {
    return this.#loopName() !== undefined;
  }

  /**
   * Mounts the file system. Checks it if it has errors, and grows it if it does not fill `capacityBytes`. One that cannot
   * grow keeps its size, and one that cannot be repaired is mounted read-only.
   */
  async mount(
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
    // The journal can have a later superblock.
    if (!found.hasErrors) found = await mount();
    const isSmall = found.filledBytes < capacityBytes;
    if (
      this.#needsCheck || found.hasErrors ||
      (isSmall && await this.grow(capacityBytes, signal).catch(tolerate) === false)
    ) {
      if (this.isMounted) await this.#unmountUnused(signal);
      // An interrupted resize2fs leaves more to repair than what e2fsck does unattended.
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

  /** Returns a path of the node at which the volume's files are mounted, for programs in a sandbox. */
  async files(signal: AbortSignal): Promise<string> {
    await this.bind(this.#files, signal);
    return this.#files;
  }

  /** Mounts the volume's files at a directory, unless they are there. */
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

  /** Grows to `capacityBytes`. Returns false if that must wait for the next mount, for lack of CAP_SYS_RESOURCE. */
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

  /** Withholds the space beyond `limitBytes` from all users, root included. */
  async limit(limitBytes: number): Promise<void> {
    const setting = `/sys/fs/ext4/${this.#loopName()}/reserved_clusters`;
    const { total } = await diskLevelOf(this.#root);
    const reserved = Number(await Deno.readTextFile(setting));
    const wanted = Math.max(
      (total.bytes - limitBytes) / EXT4_BLOCK_BYTES,
      Math.min(reserved, RESERVED_BLOCKS),
    );
    if (wanted !== reserved) await Deno.writeTextFile(setting, String(wanted));
  }

  /** Returns the free and total space and inodes; undefined without a mount. */
  async level(): Promise<DiskLevel | undefined> {
    return this.isMounted ? await diskLevelOf(this.#root) : undefined;
  }

  /** Returns the space that the files take, which unlike {@linkcode level} does not depend on a {@linkcode limit}. Needs a mount. */
  async usedBytes(): Promise<number> {
    const { blocks, bfree, bsize } = await statfs(this.#root);
    return (blocks - bfree) * bsize;
  }

  /** Returns the state; undefined without a mount. */
  async state(): Promise<FileSystemState | undefined> {
    if (!this.isMounted) return undefined;
    const [{ filledBytes }, options] = await Promise.all([readSuperblock(this.#loopDevice), this.#options()]);
    const isDamaged = options.includes(DAMAGED);
    return { filledBytes, isDamaged, growsMounted: mayGrowMounted(), dataMode: dataModeOf(options) };
  }

  /** Reports whether the kernel refuses writes after an error. The mount's flags do not show that on all kernels. */
  async hasFailed(): Promise<boolean> {
    const errors = Number(readCounters(`/sys/fs/ext4/${this.#loopName()}/errors_count`));
    const hasFailed = errors > 0 && !await this.#isDamaged();
    this.#needsCheck ||= hasFailed;
    return hasFailed;
  }

  /** Reports whether the kernel waits for requests to the volume. */
  isBusy(): boolean {
    return /[1-9]/.test(readCounters(`/sys/block/${this.#loopName()}/inflight`));
  }

  /** Returns the counters of the loop device, as a text that changes with each request. */
  counters(): string {
    return readCounters(`/sys/block/${this.#loopName()}/stat`);
  }

  /** Implements `Holder.isIdle` by the counters of the loop device. */
  isIdle(): boolean {
    const before = this.#counters;
    this.#counters = this.counters();
    return this.#counters === before && before.trim().split(/\s+/)[IN_FLIGHT_FIELD] === "0";
  }

  /** Returns the number of reads and writes that the loop device has completed; see the kernel's Documentation/block/stat.rst. */
  async completedRequests(): Promise<number> {
    const stat = await readIfThere(`/sys/block/${this.#loopName()}/stat`);
    const [reads, , , , writes = 0] = stat.trim().split(/\s+/).map(Number);
    return reads + writes;
  }

  /** Returns the number of bytes that the loop device has written. */
  writtenBytes(): number {
    return SECTOR_BYTES * Number(this.counters().trim().split(/\s+/)[6] ?? 0);
  }

  /** Reports whether the loop device bypasses the page cache of its file. */
  hasDirectIo(): boolean {
    return Number(readCounters(`/sys/block/${this.#loopName()}/loop/dio`)) === 1;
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

  /** Gives the device of a mount on the one-trip path the long or the short queue. */
  async resizeQueue(isLong: boolean, signal: AbortSignal): Promise<void> {
    if (this.isMounted) await resizeQueue(this.#loopName()!, isLong, signal);
  }

  /** Flushes the file system's dirty pages. */
  sync(signal: AbortSignal): Promise<void> {
    return run(["sync", "--file-system", "--", this.#root], { signal });
  }

  /** Commits the journal, which has all changes of names and attributes, by making one more. */
  commit(signal: AbortSignal): Promise<void> {
    return run(touchAndSync(this.#root), { signal });
  }

  /**
   * Flushes and unmounts. If a program of the machine or another mount namespace still has the file system, it is shut down instead,
   * which leaves the device as clean; only {@linkcode remove} may follow then.
   */
  async unmount(signal: AbortSignal): Promise<void> {
    const loop = this.#loopName()!;
    const device = (await readIfThere(`/sys/block/${loop}/dev`)).trim();
    await this.#uncover(signal);
    await this.sync(signal);
    await this.#detach(signal);
    if (await this.#isReleased(loop, { waitMs: HELPERS_MS, signal })) return;
    await killSandboxesOn(device);
    // An open device keeps its file, so no other volume can get it meanwhile.
    await using opened = await open(`/dev/${loop}`).catch(() => undefined); // it is being deleted
    if (await this.#isReleased(loop, { waitMs: 0, signal })) return;
    if (opened === undefined) throw new Error("the file system is still in use");
    // This mount stays until the front end has ended, because the last unmount would still write to the device.
    await Deno.mkdir(this.#root, { recursive: true });
    await run(["mount", "-t", "ext4", "-o", "nosuid,nodev,noinit_itable", "--", `/dev/${loop}`, this.#root], {
      signal,
    });
    if (!await untilAborted(this.#shutDown({ isFlushed: true }), signal)) {
      throw new Error("the file system is still in use");
    }
    await run(["sync", "--data", "--", `/dev/${loop}`], { signal });
  }

  /** Removes all mounts, also that of the device, and lets open files fail. The front end must have ended, so that nothing waits. */
  async remove(): Promise<void> {
    await this.#uncover();
    if (this.isMounted) await this.#shutDown({ isFlushed: false });
    await this.#detach();
    await removeFuseFile(this.#device);
    await deleteUnusedLoops(this.#calls);
  }

  get #loopDevice(): string {
    return `/dev/${this.#loopName()}`;
  }

  /** Unmounts a file system that was never bound, for a check. Throws if a new mount namespace keeps it. */
  async #unmountUnused(signal: AbortSignal): Promise<void> {
    const loop = this.#loopName()!;
    await this.#detach(signal);
    if (!await this.#isReleased(loop, { waitMs: RELEASE_MS, signal })) {
      throw new Error("the file system is still in use");
    }
  }

  /** Waits until the kernel has detached a loop device from the volume, as it does after the last use of the file system. */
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

  /** See `SystemCalls.shutDown`. */
  async #shutDown(options: { isFlushed: boolean }): Promise<boolean> {
    await using root = await open(this.#root).catch(() => undefined); // its device fails
    // Without the mount, this would be the node's own file system.
    const isOwn = root !== undefined &&
      readMountTable().some(({ id, path }) => path === this.#root && id === mountId(root.fd));
    return isOwn && await this.#calls.shutDown(root.fd, options);
  }

  /** Lets the paths of covered folders fail. Local users can rename those, so a cover that escapes is left to the shutdown. */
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
    return shortenQueue(this.#loopName()!, mode).catch((error) =>
      this.#log.warn("cannot shorten the I/O queue of a volume, so bulk writes can delay its commits", {
        device: this.#device,
        reason: reasonOf(error),
      })
    );
  }

  /** Turns off the stream allocator, which puts each large file behind the previous one, and so would fill the sparse copies with deleted data. */
  async #reuseFreedBlocks(): Promise<void> {
    const setting = `/sys/fs/ext4/${this.#loopName()}/mb_stream_req`;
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
    return (await readIfThere(`/proc/fs/ext4/${this.#loopName()}/options`)).split("\n");
  }

  /** Runs `work` on the root directory. Rejects as soon as `signal` aborts, also if the volume stalls. */
  #inRoot<T>(work: (root: ForeignFile) => Promise<T>, signal: AbortSignal): Promise<T> {
    const withRoot = async () => {
      using root = openRoot(this.#root);
      return await work(root);
    };
    return untilAborted(withRoot(), signal);
  }

  /** Returns the command that runs a program of e2fsprogs on the unmounted device, which is all that it sees of the node. */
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
    // The removal of a mount point ends the copies of the mount in other namespaces.
    const points = [...new Set(targets), this.#root].filter((path) => existsSync(path));
    if (points.length > 0) await run(["rmdir", "--ignore-fail-on-non-empty", "--", ...points], { signal });
    await Deno.remove(this.#targets).catch(ignoreMissing);
    this.#loop = undefined;
  }

  /** Returns the paths at which the file system or a part of it is mounted, the oldest first, without the covered folders. */
  #mountPoints(): string[] {
    const mounts = readMountTable();
    const own = mounts.find(({ path }) => path === this.#root);
    const covers = liveMountsIn(mounts);
    return mounts.filter((each) => each.device === own?.device && !covers.includes(each)).map(({ path }) =>
      path
    );
  }

  #loopName(): string | undefined {
    if (this.#loop !== undefined || !existsSync(this.#root)) return this.#loop;
    const own = readMounts().find(({ path }) => path === this.#root);
    return this.#loop = own && basename(Deno.readLinkSync(`/sys/dev/block/${own.device}`));
  }
}

/** Throws `precondition` unless the volume's files are in a directory. Afterwards the kernel has cached the entry, so opening it does not wait. */
export async function requireFiles(root: ForeignFile): Promise<void> {
  if ((await root.stat(FILES))?.isDirectory) return;
  throw new RuntimeError(
    "precondition",
    `Cannot mount a mirrored volume: "${FILES}" in its file system is not a directory, so the copy is damaged or forged; restore a backup`,
  );
}

function mayGrowMounted(): boolean {
  const [, effective = "0"] = /^CapEff:\s*(\w+)$/m.exec(Deno.readTextFileSync("/proc/self/status")) ?? [];
  return (BigInt(`0x${effective}`) >> CAP_SYS_RESOURCE & 1n) === 1n;
}

function dataModeOf(options: readonly string[]): DataMode | undefined {
  if (options.includes("data=journal")) return "journaled";
  return options.includes("dioread_nolock") ? undefined : "ordered";
}
