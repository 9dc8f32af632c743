import { open } from "node:fs/promises";
import type { CopyContext } from "./context.ts";
import { Daemon } from "./daemon.ts";

/**
 * Default interval between the background flushes of a mounted volume, in milliseconds. A closed file is
 * promised to be durable within five seconds. After this interval, three seconds remain for a flush that is
 * already running and for the flush that covers the file.
 */
const FLUSH_MS = 2_000;

/**
 * Bash script of the process that flushes a mounted volume after files were closed. The arguments are the
 * directory with the volume's files, the pid of the QEMU daemon that provides the block device, and the
 * interval in seconds. Descriptor 3 delivers fanotify events, and becomes readable when a flush is due. Until
 * then the script uses only builtins, so an idle volume gets no request.
 *
 * - The first flush is for files that were closed before the script started. A failed flush is retried.
 * - The events are discarded before the flush, so a file that is closed during a flush triggers the next one.
 * - The script keeps no file of the volume open, which would prevent the unmount. After the unmount the
 *   directory is gone, so no other disk is flushed.
 * - Nothing writes to the pipe `errors`, so reading it with a timeout is a sleep.
 */
const SCRIPT = /* bash */ `
echo $$ >ready
exec 2>/dev/null 4<>errors
due=yes
while read -r -t "$3" -u 4; [ "/proc/$2/cwd" -ef .. ]; do
  if read -r -t 0 -u 3; then
    dd bs=1024k count=1 <&3 >/dev/null
    due=yes
  fi
  [ -n "$due" ] && sync -f "$1" && due=
done`;

/**
 * A process that flushes a mounted volume soon after a file was closed, renamed or deleted. A database that
 * only writes to its open files causes no flush. The process needs no agent, and exits with the QEMU daemon
 * that provides the volume's block device. See docs/explanations/storage.md.
 */
export class Flusher {
  readonly #daemon: Daemon;
  readonly #front: Daemon;
  readonly #context: CopyContext;

  constructor(context: CopyContext, front: Daemon) {
    this.#context = context;
    this.#front = front;
    this.#daemon = new Daemon(context, `${front.name}/flusher`);
  }

  /**
   * Starts the flusher, the process that flushes a mirrored volume's writes, unless it is already running.
   * The volume's file system is mounted at `root`, and `files` is a directory in it. Does not block if the
   * volume is stalled. Throws `failed`.
   */
  async start({ root, files }: { root: string; files: string }): Promise<void> {
    if (await this.#daemon.process() !== undefined) return;
    const { dir, calls, log, flushMs = FLUSH_MS } = this.#context;
    const args = [files, String((await this.#front.process())?.pid), String(flushMs / 1_000)];
    await this.#daemon.remove();
    using events = calls.watchFileSystem(root);
    if (events === undefined) {
      log.warn(
        "fanotify is unavailable, so a mirrored volume is flushed periodically even if no file was closed",
        { dir },
      );
    }
    await using alwaysDue = await open("/dev/null");
    await this.#daemon.startProgram(["bash", "-c", SCRIPT, "hypercore-flusher", ...args], {
      inherited: [(events ?? alwaysDue).fd],
    });
  }

  /**
   * Kills the flusher process. Does not wait for a flush in progress, which ends when its writes complete or
   * the volume's block device goes away.
   */
  remove(): Promise<void> {
    return this.#daemon.remove();
  }
}
