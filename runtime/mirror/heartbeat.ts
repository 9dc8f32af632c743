import { readIfThere } from "../kernel/kernel_files.ts";
import { removeAll } from "../lib/files.ts";
import type { CopyContext } from "./context.ts";
import { HEARTBEAT_MS } from "./contract.ts";
import { bootId, Daemon } from "./daemon.ts";

/**
 * Bash script that sends a volume's heartbeats. The arguments are a FUSE file with the volume's blocks, the
 * path of the file that records the latest answered heartbeat, the interval in seconds and in hundredths, and
 * the name of the loop device. The script uses only builtins, so it starts no process.
 *
 * - Each heartbeat writes a zero to the first byte, which ext4 leaves empty for a boot loader. The write
 *   returns when all in-sync copies have answered, and is durable once the file is closed.
 * - The script does not advance the copies' version stamp. That would need a lock, which a stalled agent
 *   could be holding.
 * - Descriptor 3 keeps the FUSE file open, which ties the script to this mount. After an unmount the path is
 *   an empty file, which would accept any write.
 * - The records are overwritten in place, which needs no free space. {@linkcode DUE_RECORD} is written before
 *   the pause, so that it also becomes overdue if the node's own disk hangs.
 * - Nothing writes to the pipe `errors`, so reading it with a timeout is a sleep.
 */
const SCRIPT = /* bash */ `
echo $$ >ready
exec 2>/dev/null 3<"$1" 4<>errors
[ -s /proc/self/fd/3 ] || exit
loop=$5
announce() {
  read -r now _ </proc/uptime && echo "$((10#\${now/./} + $1)) $loop" 1<>due
}
announce 0
while read -r now _ </proc/uptime && printf '\\0' 1<>/proc/self/fd/3; do
  echo "\${now%.*}" 1<>"$2"
  announce "$4"
  read -r -t "$3" -u 4
done`;
const DIRECTORY = "front/heartbeat";

/**
 * Path of the record `TIME LOOP_DEVICE`, relative to a volume copy's directory. The time is when the next
 * unanswered heartbeat is or was due, as {@linkcode uptimeMs} in hundredths of a second.
 */
export const DUE_RECORD = `${DIRECTORY}/due`;

/**
 * A process that periodically writes to all in-sync copies of a mounted volume, and records when it sent the
 * latest write that they all answered. The process needs no agent, and exits with the QEMU daemon that
 * provides the volume's block device. See docs/explanations/storage.md.
 */
export class Heartbeat {
  readonly #daemon: Daemon;
  readonly #context: CopyContext;

  constructor(context: CopyContext) {
    this.#context = context;
    this.#daemon = new Daemon(context, DIRECTORY);
  }

  /**
   * Starts the heartbeat process, which periodically writes to the volume's FUSE file `file` to detect
   * stalls. `loop` names the volume's loop device. Does nothing if the process is already running with this
   * build's script. Does not wait for the first write. Throws `failed`.
   */
  async start({ file, loop }: { file: string; loop: string }): Promise<void> {
    const running = await this.#daemon.process();
    if (running !== undefined && (await readIfThere(`/proc/${running.pid}/cmdline`)).includes(SCRIPT)) return;
    const { dir, heartbeatMs = HEARTBEAT_MS } = this.#context;
    const interval = [heartbeatMs / 1_000, Math.ceil(heartbeatMs / 10)].map(String);
    const args = [file, `${dir}/${heartbeatRecord()}`, ...interval, loop];
    // Do not wait for the exit of another build's process, which may be blocked in a write.
    await this.#daemon.signal("SIGKILL");
    await removeAll(this.#daemon.dir);
    await this.#daemon.startProgram(["bash", "-c", SCRIPT, "hypercore-heartbeat", ...args]);
  }

  /**
   * Kills the heartbeat process. Call this after killing the QEMU daemon that provides the volume's block
   * device, because a heartbeat that is blocked in a write to that daemon cannot be killed.
   */
  remove(): Promise<void> {
    return this.#daemon.remove();
  }
}

/**
 * Returns the path of the heartbeat record, relative to a volume copy's directory. The record contains
 * {@linkcode uptimeMs} in whole seconds, so it is valid only for one boot.
 */
export function heartbeatRecord(): string {
  return `front/answered-${bootId()}`;
}

/**
 * Returns when the primary sent the latest heartbeat that was answered, for the volume copy in `dir`. The
 * time is on the clock of {@linkcode uptimeMs}. Returns undefined if no heartbeat was answered since the
 * volume was mounted.
 */
export async function heartbeatSentMs(dir: string): Promise<number | undefined> {
  const path = `${dir}/${heartbeatRecord()}`;
  // Read the file until two reads agree, because a read during a write can return a mix of the old and the
  // new timestamp.
  let former: string | undefined;
  for (;;) {
    const text = await readIfThere(path);
    if (text === former) return /^\d+\n$/.test(text) ? 1_000 * Number(text) : undefined;
    former = text;
  }
}

/**
 * Returns the time since {@linkcode heartbeatSentMs} in milliseconds, or infinity if there is no heartbeat.
 */
export async function heartbeatAgeMs(dir: string): Promise<number> {
  const nowMs = uptimeMs();
  return nowMs - (await heartbeatSentMs(dir) ?? -Infinity);
}

/**
 * Returns CLOCK_BOOTTIME in milliseconds. This clock cannot be set, and keeps running while the machine is
 * suspended.
 */
export function uptimeMs(): number {
  return parseFloat(Deno.readTextFileSync("/proc/uptime")) * 1_000;
}
