import { reasonOf } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";

/** Interval between cgroup moves, in milliseconds. Each move speeds up other cgroup moves for about 20 ms. */
const INTERVAL_MS = 8;

/** Maximum number of concurrent container starts that need the moves. With more of them, their own moves have the same effect. */
const MAX_STARTS = 2;

/**
 * Speeds up container starts by up to 14 ms. When a process moves to another cgroup, the kernel waits for an RCU grace period,
 * unless there was another move a few milliseconds earlier. While containers are being created, the agent therefore repeatedly
 * moves itself to the cgroup that it is already in. This has no other effect.
 */
export class CgroupMoves {
  readonly #move: () => Promise<void>;
  readonly #log: Log;
  #holders = 0;
  #moving: Promise<void> | undefined;

  constructor({ move = moveSelf, log }: { move?: () => Promise<void>; log: Log }) {
    this.#move = move;
    this.#log = log;
  }

  /** Repeats the moves until the returned handle is disposed. */
  hold(): Disposable {
    this.#holders++;
    this.#moving ??= this.#run();
    return { [Symbol.dispose]: () => void this.#holders-- };
  }

  /** Resolves once the repeated moves have ended. */
  async idle(): Promise<void> {
    await this.#moving;
  }

  async #run(): Promise<void> {
    try {
      while (this.#holders > 0) {
        if (this.#holders <= MAX_STARTS) await this.#move();
        await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
      }
    } catch (error) {
      this.#log.debug("cannot shorten the start of a container", { error: reasonOf(error) });
    }
    this.#moving = undefined;
  }
}

/**
 * Returns the path of the `cgroup.procs` file of a process's cgroup. `cgroups` is the content of the process's
 * `/proc/<pid>/cgroup`.
 *
 * @example
 * ```ts
 * import { ownCgroupFile } from "./cgroup_moves.ts";
 * ownCgroupFile("8:pids:/a\n0::/\n"); // "/sys/fs/cgroup/pids/a/cgroup.procs"
 * ```
 */
export function ownCgroupFile(cgroups: string): string {
  const v1 = /^\d+:pids:(.*)$/m.exec(cgroups)?.[1];
  const path = v1 === undefined ? /^0::(.*)$/m.exec(cgroups)?.[1] ?? "/" : `/pids${v1}`;
  return `/sys/fs/cgroup${path.replace(/\/$/, "")}/cgroup.procs`;
}

async function moveSelf(): Promise<void> {
  const file = ownCgroupFile(Deno.readTextFileSync("/proc/self/cgroup"));
  await Deno.writeTextFile(file, `${Deno.pid}`, { create: false });
}
