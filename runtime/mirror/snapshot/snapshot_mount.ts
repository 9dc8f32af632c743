import { basename } from "node:path";
import { readCounters } from "../../kernel/kernel_files.ts";
import { openRoot } from "../../trees/foreign_trees.ts";
import { TOUCH_ACCESS_TIME } from "../../trees/perl_calls.ts";
import { reasonOf } from "../../lib/errors.ts";
import { ignoreMissing } from "../../lib/files.ts";
import { readMounts } from "../../lib/mounts.ts";
import { sandboxed } from "../../volumes/sandbox.ts";
import { type CopyContext, run } from "../context.ts";
import { FILES, requireFiles } from "../file_system.ts";
import { detach, limitRequests } from "../path/fuse_file.ts";
import { deleteUnusedLoops, type LoopMode, mountOnLoop } from "../path/loop_device.ts";

/** The mounted file system of a snapshot. The kernel replays the journal, as after a power cut. */
export class SnapshotMount {
  /** Directory at which the snapshot's file system is mounted. */
  readonly root: string;
  readonly #context: CopyContext;
  /** The sysfs file in which ext4 counts its errors, and the file's content right after the mount. */
  #errors: { path: string; count: string } | undefined;

  /** Chooses the path at which a snapshot will be mounted. `name` is the name of the snapshot's directory. */
  constructor(context: CopyContext, name: string) {
    this.#context = context;
    this.root = `${context.dir}/${name}/root`;
  }

  /**
   * Mounts the snapshot's file system, which is in a FUSE file, read-only. Call {@linkcode remove} after a
   * failure.
   *
   * If the snapshot was taken without a complete flush, files that have changed since `unflushedSinceMs`
   * (milliseconds since the epoch) may lack data. They get a new ctime in the snapshot, so that the next
   * backup sees a difference from the live files and reads them again.
   */
  async mount(
    file: string,
    { unflushedSinceMs, signal }: { unflushedSinceMs?: number; signal: AbortSignal },
  ): Promise<void> {
    const mode = await this.#loopMode(file, signal);
    await Deno.mkdir(this.root);
    // Use a loop device with a stable device number. restic stores the device number with each file, and
    // would store all directories again if the number changed.
    await mountOnLoop(file, { at: this.root, mode, hasStableNumber: true });
    const { device } = readMounts().find(({ path }) => path === this.root)!;
    const path = `/sys/fs/ext4/${basename(await Deno.readLink(`/sys/dev/block/${device}`))}/errors_count`;
    this.#errors = { path, count: readCounters(path) };
    using root = openRoot(this.root);
    await requireFiles(root);
    if (unflushedSinceMs !== undefined) await this.#markChanged(unflushedSinceMs, signal);
    await run(["mount", "-o", "remount,ro", "--", this.root], { signal });
  }

  /**
   * Throws if ext4 has recorded an error since the snapshot was mounted, which means that a read may have
   * failed. Programs that read the snapshot do not always notice, because ext4 skips directory blocks that it
   * cannot use.
   */
  check(): void {
    if (this.#errors === undefined) return;
    if (readCounters(this.#errors.path) !== this.#errors.count) {
      throw new Error("the kernel has found an error in the file system");
    }
  }

  /** Unmounts the snapshot lazily, without waiting for programs that still use it. */
  async remove(): Promise<void> {
    if (readMounts().some(({ path }) => path === this.root)) await detach(this.root);
    await Deno.remove(this.root).catch(ignoreMissing);
    await deleteUnusedLoops(this.#context.calls);
  }

  /** Returns a loop device mode that is safe with any version of QEMU. */
  #loopMode(file: string, signal: AbortSignal): Promise<LoopMode> {
    return limitRequests(file, { count: 1, signal }).then(() => "serial", (error) => {
      signal.throwIfAborted();
      this.#context.log.debug("a snapshot is read without direct I/O", { reason: reasonOf(error) });
      return "buffered";
    });
  }

  #markChanged(sinceMs: number, signal: AbortSignal): Promise<void> {
    // Include the files that changed up to one second before `sinceMs`, because file timestamps lag behind
    // the system clock.
    const files = `${this.root}/${FILES}`;
    const since = `@${Math.floor(sinceMs / 1_000) - 1}`;
    const { program, args } = sandboxed(
      {
        program: "find",
        args: [files, "-type", "f", "-newerct", since, "-exec", ...TOUCH_ACCESS_TIME, "{}", "+"],
      },
      { writable: [files] },
    );
    return run([program, ...args], { signal });
  }
}
