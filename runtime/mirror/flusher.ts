import { open } from "node:fs/promises";
import type { CopyContext } from "./context.ts";
import { Daemon } from "./daemon.ts";

/** Default of {@linkcode CopyContext.flushMs}. Of the five seconds that are promised, it leaves three for two flushes. */
const FLUSH_MS = 2_000;

/**
 * Its arguments are the directory with the volume's files, the front end's pid, and the pause in seconds. Descriptor 3 is readable when a
 * flush is due. Until then it has only builtins, so an idle volume gets no request.
 *
 * - The first flush is for what was closed before the process began. One that fails is repeated.
 * - The events are discarded before the flush, so a file that is closed meanwhile gets the next one.
 * - It keeps no file of the volume open, which would prevent the unmount. After that the directory is gone, so no other disk is flushed.
 * - Nothing writes to the pipe `errors`, so reading it is a sleep.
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
 * A process that flushes a mounted volume soon after a file was closed, renamed or deleted. A database that only writes to its open files
 * causes no flush. It needs no agent, and ends with the front end. See docs/explanations/mirrors.md.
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

  /** Starts the process for the file system at `root`, unless it runs. `files` is a directory in it. Never waits for the volume. Throws `failed`. */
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

  /** Ends the process. Does not wait for a flush that has begun, which ends with its writes or with the front end. */
  remove(): Promise<void> {
    return this.#daemon.remove();
  }
}
