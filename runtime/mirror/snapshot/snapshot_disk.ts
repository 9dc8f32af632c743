import { type FileHandle, open } from "node:fs/promises";
import { readIfThere } from "../../kernel/kernel_files.ts";
import { allDone } from "../../lib/async.ts";
import { syncFile } from "../../lib/files.ts";
import type { CopyContext } from "../context.ts";
import { Daemon, FIRST_INHERITED_FD } from "../daemon.ts";
import type { Image } from "../image.ts";
import { LOCAL_SERVER } from "../nbd.ts";
import { formatOverlay } from "../overlay.ts";
import { createFuseFile, removeFuseFile } from "../path/fuse_file.ts";
import { Monitor, MONITOR_OPTIONS } from "../qmp.ts";

/**
 * File descriptors of the snapshot daemon's two overlay files. One holds the old content of overwritten
 * blocks. The other holds the writes from replaying the file system's journal.
 */
const [OLD_FD, REPLAYED_FD] = [FIRST_INHERITED_FD, FIRST_INHERITED_FD + 1];
/**
 * Name of the block node and NBD export in the snapshot's daemon that receives the old content of blocks
 * before the volume overwrites them.
 */
const TARGET = "target";
/**
 * A volume snapshot is aborted when the disk's free space falls to this many bytes above the space that must
 * stay free. The margin is more than can be written between two measurements.
 */
const MARGIN_BYTES = 256 << 20;
/**
 * Space that a snapshot may use even on a nearly full disk, so that such a node still has backups, in bytes.
 * The snapshot never gets more than a quarter of the free space.
 */
const SMALL_BYTES = 32 << 20;

/**
 * Script of the cleanup process. It kills the snapshot's daemon when the disk fills up, when the agent exits,
 * or when the daemon is stopped by a signal, which would block the volume's writes. The arguments are the
 * daemon's pid, the overlay file, and the disk's reserve in millionths.
 *
 * - The polling interval is the time that a writer of 1 GB/s needs to reach the margin, from 0.1 to 1 s.
 * - The reason for the kill overwrites the file `ready` in place, which needs no free space.
 * - Nothing writes to the pipe `errors`, so reading it with a timeout is a sleep.
 */
const CLEANUP_SCRIPT = /* bash */ `
echo $$ >ready
exec 2>/dev/null 4<>errors
while kill -0 "$PPID" && read -r _ _ state _ <"/proc/$1/stat" && [ "$state" != T ]; do
  disk=$(stat -f -c "%a*%S %b*$3/1000000*%S" -- "$2") || break
  free=$((\${disk% *})) room=$((\${disk% *} - \${disk#* } - ${MARGIN_BYTES}))
  if ((room < 0)); then
    taken=$(stat -L -c '%b*%B' -- "$2") || break
    if ((taken > ${SMALL_BYTES} || taken > free / 4)); then echo full 1<>ready; break; fi
  fi
  tenths=$((room < 0 ? 1 : room < 900000000 ? room / 100000000 + 1 : 10))
  read -r -t $((tenths / 10)).$((tenths % 10)) -u 4
done
[ "/proc/$1/cwd" -ef ../daemon ] && kill -9 "$1"`;

/**
 * The disk of a snapshot, exposed as a FUSE file. It has a separate daemon, so that snapshot reads bypass the
 * volume's data path. One signal then ends the snapshot and frees its space, without an agent and even if the
 * front end is blocked.
 *
 * ```text
 * FUSE file → overlay for the replayed journal → copy-on-read ─┬→ quorum → overlay with the old blocks → the live image
 *                                          front end ─ NBD ────┘
 * ```
 *
 * A block must not be saved, and then overwritten, while it is being read from the live image. The
 * `copy-on-read` filter prevents that, because QEMU makes writes wait for that filter's reads. The filter
 * copies nothing, because the quorum below it reports all blocks as allocated.
 */
export class SnapshotDisk {
  /** Path of the FUSE file that exposes the snapshot's data. Do not read it before the snapshot is taken. */
  readonly device: string;
  readonly #name: string;
  readonly #daemon: Daemon;
  readonly #cleanupProcess: Daemon;
  readonly #diskReserve: number;

  /**
   * Sets up the paths and helper processes of a snapshot's disk. `name` is the name of the snapshot's
   * directory.
   */
  constructor(context: CopyContext, name: string) {
    this.device = `${context.dir}/${name}/disk`;
    this.#name = name;
    this.#daemon = new Daemon(context, `${name}/daemon`);
    this.#cleanupProcess = new Daemon(context, `${name}/guard`);
    this.#diskReserve = context.diskReserve ?? 0;
  }

  /**
   * Description of the QEMU block node to which the volume's daemon saves the old content of blocks before it
   * overwrites them. Requests to the node fail at once when the snapshot's daemon has exited.
   */
  get target(): object {
    return { driver: "nbd", export: TARGET, server: { type: "unix", path: `../${this.#daemon.name}/nbd` } };
  }

  /**
   * Starts the snapshot's daemon, and the process that kills it if the disk fills up or the agent exits.
   * `sizeBytes` is the size of the volume's block device. Call {@linkcode remove} after a failure.
   */
  async start(
    image: Pick<Image, "path" | "blockdev">,
    { sizeBytes, signal }: { sizeBytes: number; signal: AbortSignal },
  ): Promise<void> {
    const path = `${image.path}.${this.#name}`;
    await using old = await createUnlinked(path);
    await using replayed = await createUnlinked(path);
    await this.#daemon.start([...MONITOR_OPTIONS, LOCAL_SERVER], {
      inherited: [old.fd, replayed.fd],
      signal,
    });
    const pid = await requirePid(this.#daemon);
    const args = [String(pid), `/proc/${pid}/fd/${OLD_FD}`, String(Math.round(1e6 * this.#diskReserve))];
    await this.#cleanupProcess.startProgram([
      "bash",
      "-c",
      CLEANUP_SCRIPT,
      "hypercore-snapshot-guard",
      ...args,
    ], { signal });

    using monitor = await Monitor.open(this.#daemon, signal);
    const add = (node: string, properties: object) =>
      monitor.execute("blockdev-add", { "node-name": node, ...properties });
    const overlay = async (fd: number) => {
      const file = {
        driver: "file",
        filename: `/proc/self/fd/${fd}`,
        locking: "off",
        cache: { "no-flush": true },
      };
      await formatOverlay(monitor, { file, sizeBytes });
      return { driver: "qcow2", file, "detect-zeroes": "on" };
    };
    await add("old", { ...await overlay(OLD_FD), backing: { ...image.blockdev, "read-only": true } });
    await add(TARGET, { driver: "quorum", children: ["old"], "vote-threshold": 1, "read-pattern": "fifo" });
    await add("serialized", { driver: "copy-on-read", file: TARGET });
    await add("replayed", { ...await overlay(REPLAYED_FD), backing: "serialized" });
    await monitor.execute("block-export-add", {
      type: "nbd",
      id: TARGET,
      "node-name": TARGET,
      writable: true,
    });
    const [, exported] = await createFuseFile(this.device, { node: "replayed" });
    await monitor.execute("block-export-add", exported);
  }

  /** Throws unless both the snapshot's daemon and the process that watches its disk space are running. */
  async check(): Promise<void> {
    await allDone([requirePid(this.#daemon), requirePid(this.#cleanupProcess)]);
  }

  /**
   * Syncs the overlay files that hold the snapshot's saved blocks, and throws if the node's disk has lost a
   * write to them. Only a sync reports such an error.
   */
  async verify(): Promise<void> {
    const pid = await requirePid(this.#daemon);
    for (const fd of [OLD_FD, REPLAYED_FD]) await syncFile(`/proc/${pid}/fd/${fd}`);
  }

  /**
   * Returns whether the snapshot's QEMU daemon was killed by its cleanup process because the disk was nearly
   * full.
   */
  async hasFilledDisk(): Promise<boolean> {
    return (await readIfThere(`${this.#cleanupProcess.dir}/ready`)).startsWith("full");
  }

  /**
   * Kills the QEMU daemon that serves the snapshot. All reads of the snapshot then fail, including pending
   * ones.
   */
  interrupt(): Promise<void> {
    return this.#daemon.signal("SIGKILL");
  }

  async remove(): Promise<void> {
    await allDone([this.#daemon.remove(), this.#cleanupProcess.remove()]);
    await removeFuseFile(this.device);
  }
}

/** Creates an unlinked file, whose space is freed when its last user exits or the machine restarts. */
async function createUnlinked(path: string): Promise<FileHandle> {
  await using stack = new AsyncDisposableStack();
  const file = stack.use(await open(path, "w+", 0o600));
  await Deno.remove(path);
  stack.move();
  return file;
}

async function requirePid(daemon: Daemon): Promise<number> {
  const running = await daemon.process();
  if (running?.isStopped !== false) throw new Error("a process of the snapshot was killed or stopped");
  return running.pid;
}
