import { existsSync } from "node:fs";
import { basename } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { readIfThere } from "../container/lost_processes.ts";
import { type DiskLevel, diskLevelOf } from "../disk_level.ts";
import { untilAborted } from "../lib/async.ts";
import { reasonOf } from "../lib/errors.ts";
import { exists, ignoreMissing, readIfExists, removeAll } from "../lib/files.ts";
import { readMounts } from "../lib/mounts.ts";
import { run } from "./context.ts";

/**
 * With `loop`, the kernel frees the device after the last unmount. Zeroing the inode tables would only fill the sparse files.
 * The device must not use direct I/O: see findings/qemu-fuse-parallel-writes.sh.
 */
const MOUNT_OPTIONS = "loop,noinit_itable,errors=remount-ro";
/** Time for which an unmount waits for the last user of the file system, milliseconds. */
const RELEASE_MS = 3_000;
const POLL_MS = 10;

/** The ext4 file system on the front end's file. Whatever could wait for the volume is done by programs, not by the agent's threads. */
export class FileSystem {
  /** Directory with the volume's files. It is not the root, whose `lost+found` databases refuse. */
  readonly files: string;
  readonly #device: string;
  readonly #root: string;
  /** File that asks the next mount, on any node, to grow the file system. */
  readonly #growMark: string;
  /** File with the targets of {@linkcode bind}, each followed by a zero byte. */
  readonly #targets: string;
  /** Name of the loop device, once it was looked up. */
  #loop: string | undefined;

  constructor(dir: string, device: string) {
    this.#device = device;
    this.#root = `${dir}/root`;
    this.#targets = `${dir}/targets`;
    this.#growMark = `${this.#root}/grow`;
    this.files = `${this.#root}/data`;
  }

  get isMounted(): boolean {
    return this.#loopName() !== undefined;
  }

  /** Mounts the file system, and completes a {@linkcode grow}. */
  async mount(signal: AbortSignal): Promise<void> {
    const mount = async () => {
      await Deno.mkdir(this.#root, { recursive: true });
      await run(["mount", "-t", "ext4", "-o", MOUNT_OPTIONS, "--", this.#device, this.#root], { signal });
    };
    await mount();
    if (await untilAborted(exists(this.#growMark), signal)) {
      // First, so that a file system that cannot grow can still be mounted.
      await run(["rm", "--", this.#growMark], { signal });
      await this.unmount(signal);
      await run(["e2fsck", "-f", "-p", this.#device], { signal, maxCode: 1 });
      await run(["resize2fs", this.#device], { signal });
      await mount();
    }
    await run(["mkdir", "-p", "-m", "755", "--", this.files], { signal });
  }

  /** Mounts the volume's files at a directory, unless they are there. */
  async bind(target: string, signal: AbortSignal): Promise<void> {
    await Deno.mkdir(target, { recursive: true });
    if (this.#mountPoints().includes(await Deno.realPath(target))) return;
    await Deno.writeTextFile(this.#targets, `${target}\0`, { append: true });
    await run(["mount", "--bind", "--", this.files, target], { signal });
  }

  /** Grows to the size of the device. Returns false if that must wait for the next mount, for lack of CAP_SYS_RESOURCE. */
  async grow(signal: AbortSignal): Promise<boolean> {
    const loop = `/dev/${this.#loopName()}`;
    await run(["losetup", "--set-capacity", loop], { signal });
    try {
      await run(["resize2fs", loop], { signal });
      return true;
    } catch (error) {
      if (!/Permission denied/.test(reasonOf(error))) throw error;
      await run(["dd", "if=/dev/null", `of=${this.#growMark}`, "conv=fsync"], { signal });
      return false;
    }
  }

  /** Returns the level; undefined without a mount. */
  async level(): Promise<DiskLevel | undefined> {
    return this.isMounted ? await diskLevelOf(this.#root) : undefined;
  }

  /** Reports whether the kernel waits for requests to the volume. */
  async isBusy(): Promise<boolean> {
    return /[1-9]/.test(await readIfThere(`/sys/block/${this.#loopName()}/inflight`));
  }

  /** Writes everything back and unmounts. Throws if the file system is still in use; it is then detached. */
  async unmount(signal: AbortSignal): Promise<void> {
    const backingFile = `/sys/block/${this.#loopName()}/loop/backing_file`;
    await run(["sync", "--file-system", "--", this.#root], { signal });
    await this.#detach(signal);
    for (
      const endMs = performance.now() + RELEASE_MS;
      await readIfThere(backingFile) === `${this.#device}\n`;
    ) {
      if (performance.now() > endMs) throw new Error("the file system is still in use");
      await delay(POLL_MS, undefined, { signal });
    }
  }

  /** Removes all mounts, also that of the device. The front end must have ended, so that nothing waits. */
  async remove(): Promise<void> {
    await this.#detach();
    if (readMounts().some(({ path }) => path === this.#device)) await detach(this.#device);
    await removeAll(this.#device);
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

  /** Returns the paths at which the file system or a part of it is mounted, the oldest first. */
  #mountPoints(): string[] {
    const mounts = readMounts(), own = mounts.find(({ path }) => path === this.#root);
    return mounts.filter(({ device }) => device === own?.device).map(({ path }) => path);
  }

  #loopName(): string | undefined {
    if (this.#loop !== undefined || !existsSync(this.#root)) return this.#loop;
    const own = readMounts().find(({ path }) => path === this.#root);
    return this.#loop = own && basename(Deno.readLinkSync(`/sys/dev/block/${own.device}`));
  }
}

function detach(path: string, signal?: AbortSignal): Promise<void> {
  return run(["umount", "--lazy", "--no-canonicalize", "--internal-only", "--", path], { signal });
}
