import { readIfThere } from "../container/lost_processes.ts";
import type { CopyContext } from "./context.ts";
import { HEARTBEAT_MS } from "./contract.ts";
import { bootId, Daemon } from "./daemon.ts";

/**
 * Its arguments are the front end's FUSE file, the record, and the pause in seconds. It has only builtins, so it starts no process.
 *
 * - The write is a zero to the first byte, which ext4 leaves empty for a boot loader. FUSE returns from it when all served copies have
 *   answered. It is durable once the file is closed.
 * - It does not advance the stamp. That would need a lock, which a stalled agent could hold.
 * - Descriptor 3 ties it to this front end. After an unmount the path is an empty file, which would accept any write.
 * - The record is overwritten in place, which needs no free space.
 * - Nothing writes to the pipe `errors`, so reading it is a sleep.
 */
const SCRIPT = /* bash */ `
echo $$ >ready
exec 2>/dev/null 3<"$1" 4<>errors
[ -s /proc/self/fd/3 ] || exit
while read -r now _ </proc/uptime && printf '\\0' 1<>/proc/self/fd/3; do
  echo "\${now%.*}" 1<>"$2"
  read -r -t "$3" -u 4
done`;

/**
 * A process that writes to all served copies of a mounted volume, and records when it sent the latest write that they have answered.
 * It needs no agent, and ends with the front end. See docs/explanations/mirrors.md.
 */
export class Heartbeat {
  readonly #daemon: Daemon;
  readonly #context: CopyContext;

  constructor(context: CopyContext) {
    this.#context = context;
    this.#daemon = new Daemon(context, "front/heartbeat");
  }

  /** Starts the process on a FUSE file, unless it runs. Does not wait for a write. Throws `failed`. */
  async start(file: string): Promise<void> {
    if (await this.#daemon.process() !== undefined) return;
    const { dir, heartbeatMs = HEARTBEAT_MS } = this.#context;
    const args = [file, `${dir}/${heartbeatRecord()}`, String(heartbeatMs / 1_000)];
    await this.#daemon.remove();
    await this.#daemon.startProgram(["bash", "-c", SCRIPT, "hypercore-heartbeat", ...args]);
  }

  /** Ends the process. Kill the front end first, because a write that waits cannot be interrupted. */
  remove(): Promise<void> {
    return this.#daemon.remove();
  }
}

/** Returns the path of the record in a copy's directory. It contains whole seconds of {@linkcode uptimeMs}, so it is valid for one boot. */
export function heartbeatRecord(): string {
  return `front/answered-${bootId()}`;
}

/** Returns when the latest answered heartbeat of the copy in `dir` was sent, by {@linkcode uptimeMs}; undefined if its mount has none. */
export async function heartbeatSentMs(dir: string): Promise<number | undefined> {
  const path = `${dir}/${heartbeatRecord()}`;
  // A read during a write can return a mix of two numbers.
  let former: string | undefined;
  for (;;) {
    const text = await readIfThere(path);
    if (text === former) return /^\d+\n$/.test(text) ? 1_000 * Number(text) : undefined;
    former = text;
  }
}

/** Returns the time since {@linkcode heartbeatSentMs}, milliseconds; infinity without a heartbeat. */
export async function heartbeatAgeMs(dir: string): Promise<number> {
  const nowMs = uptimeMs();
  return nowMs - (await heartbeatSentMs(dir) ?? -Infinity);
}

/** Returns CLOCK_BOOTTIME, milliseconds. It cannot be set, and runs on while the machine is suspended. */
export function uptimeMs(): number {
  return parseFloat(Deno.readTextFileSync("/proc/uptime")) * 1_000;
}
