import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { moveToCgroup } from "../containerd/shim_cgroup.ts";
import { isDiskFull, reasonOf, RuntimeError } from "../lib/errors.ts";
import { overwriteFile, writeAtomically } from "../lib/files.ts";
import { END_WAITING_VOLUMES } from "../mirror/watchdog.ts";
import { readIfThere } from "./lost_processes.ts";

/**
 * Script of the watchdog. Its arguments are the file with lines `DEADLINE ID`, the parent of the containers' cgroups, and the state
 * directory. Times are seconds in /proc/uptime, which is CLOCK_BOOTTIME: it cannot be set, and runs on while the machine is suspended.
 *
 * After a deadline it also ends the mirrored volumes that keep waiting, because their processes would not die.
 */
const WATCHDOG = `${END_WAITING_VOLUMES}
while [ -e "$1" ]; do
  read -r now rest </proc/uptime
  while read -r deadline id; do
    [ "\${now%.*}" -ge "$deadline" ] || continue
    end_waiting_volumes "$3" "\${now%.*}"
    [ -d "$2/$id" ] || continue
    # On a full disk the file changes in place, so the line may be a mix of two.
    grep -qx "$deadline $id" "$1" || continue
    pids=$(find "$2/$id" -name cgroup.procs -exec cat {} +)
    [ -z "$pids" ] || kill -9 $pids
  done <"$1"
  sleep 1
done`;

/** Ends containers at deadlines, whether or not the agent runs. */
export interface Fence {
  /** Returns the time of the clock to which deadlines refer, milliseconds. */
  nowMs(): number;
  /** Returns the deadlines that were set last, also by an earlier agent, by container id. */
  read(): Promise<Map<string, number>>;
  /** Replaces all deadlines. Calls must not overlap. Throws `failed`, and the former deadlines may then remain. */
  set(deadlines: ReadonlyMap<string, number>): Promise<void>;
}

export interface WatchdogOptions {
  stateDir: string;
  containerdNamespace: string;
  /** Top-level cgroup for the watchdog; by default it stays in the agent's. */
  cgroup?: string;
}

/**
 * A fence whose watchdog is a shell process that outlives the agent. It runs only while there are deadlines, and kills the processes
 * of a container within about a second of its deadline. That includes a VMM whose guest is still writing its caches.
 */
export class WatchdogFence implements Fence {
  readonly #options: WatchdogOptions;
  readonly #path: string;

  constructor(options: WatchdogOptions) {
    this.#options = options;
    this.#path = `${options.stateDir}/fence`;
  }

  nowMs(): number {
    return parseFloat(Deno.readTextFileSync("/proc/uptime")) * 1000;
  }

  async read(): Promise<Map<string, number>> {
    const lines = (await readIfThere(this.#path)).matchAll(/^(\d+) (\w+)$/gm);
    return new Map(lines.map(([, seconds, id]) => [id, Number(seconds) * 1000]));
  }

  async set(deadlines: ReadonlyMap<string, number>): Promise<void> {
    try {
      const pid = await this.#watchdog();
      if (deadlines.size === 0) {
        if (pid !== undefined) Deno.kill(pid, "SIGKILL");
        for (const path of [this.#path, `${this.#path}.pid`]) if (existsSync(path)) await Deno.remove(path);
        return;
      }
      const lines = Array.from(deadlines, ([id, atMs]) => `${Math.floor(atMs / 1000)} ${id}\n`);
      await replace(this.#path, lines.join(""));
      if (pid === undefined) await this.#start();
    } catch (cause) {
      throw new RuntimeError(
        "failed",
        `Cannot update the watchdog that stops workloads when their volume lease expires: ${reasonOf(cause)}`,
        { cause },
      );
    }
  }

  /** Returns the process id of the watchdog; undefined if it does not run. */
  async #watchdog(): Promise<number | undefined> {
    const pid = Number(await readIfThere(`${this.#path}.pid`));
    const args = pid > 0 ? (await readIfThere(`/proc/${pid}/cmdline`)).split("\0") : [];
    return args.includes(this.#path) ? pid : undefined;
  }

  async #start(): Promise<void> {
    const { stateDir, containerdNamespace, cgroup } = this.#options;
    const root = existsSync("/sys/fs/cgroup/cgroup.controllers") ? "/sys/fs/cgroup" : "/sys/fs/cgroup/pids";
    const args = [
      "-c",
      WATCHDOG,
      "hypercore-fence",
      this.#path,
      `${root}/${containerdNamespace}`,
      await Deno.realPath(stateDir),
    ];
    const env = { PATH: "/usr/bin:/bin" };
    const child = spawn("/bin/sh", args, { detached: true, cwd: "/", env, stdio: "ignore" });
    await new Promise((resolve, reject) => child.once("spawn", resolve).once("error", reject));
    child.unref();
    await replace(`${this.#path}.pid`, String(child.pid));
    if (cgroup !== undefined) await moveToCgroup(child.pid!, cgroup);
  }
}

/** Replaces a file, also on a full disk. Syncs nothing: no container survives the power failure that would lose it. */
async function replace(path: string, text: string): Promise<void> {
  try {
    await writeAtomically(path, text, { isVolatile: true });
  } catch (error) {
    if (!isDiskFull(error) || !existsSync(path)) throw error;
    // In one write, which leaves nothing of the former text.
    await overwriteFile(path, text.padEnd((await Deno.stat(path)).size, "\n"));
  }
}
