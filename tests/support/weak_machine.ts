import { existsSync } from "node:fs";
import { cgroupPids, enterCgroup, isUnified, readUnlessGone, removeCgroup } from "./cgroup.ts";

const PERIOD_US = 100_000;
/** Unit of the times in `/proc/PID/stat`. */
const TICKS_PER_SECOND = 100;

export interface WeakMachineOptions {
  /**
   * The agent's namespace of containerd. With cgroups v1 its containers then share the quota, and the kernel refuses one with a higher
   * CPU limit. With v2 they do not, because the agent would take its own cgroup among them for a lost container's.
   */
  namespace?: string;
}

/**
 * One CPU quota for an agent and all that it starts: containerd, shims, storage daemons and commands. Dispose it after the agent.
 *
 * @example
 * ```ts ignore
 * await using machine = WeakMachine.create();
 * await using agent = await LiveAgent.start({ wrapper: machine.wrapper });
 * machine.limit(0.5);
 * ```
 */
export class WeakMachine implements AsyncDisposable {
  private constructor(private readonly dir: string) {}

  /** Creates the cgroup, without a limit. */
  static create({ namespace }: WeakMachineOptions = {}): WeakMachine {
    const own = `weak-${crypto.randomUUID().slice(0, 8)}`;
    const dir = isUnified() ? `/sys/fs/cgroup/${own}` : `/sys/fs/cgroup/cpu/${namespace ?? own}`;
    Deno.mkdirSync(`${dir}/system`, { recursive: true });
    return new WeakMachine(dir);
  }

  /** Command that runs its arguments on this machine. */
  get wrapper(): string[] {
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', `${this.dir}/system/cgroup.procs`];
  }

  /** Moves running processes to this machine. Only their future children follow. */
  adopt(pids: readonly number[]): void {
    for (const pid of pids) enterCgroup(`${this.dir}/system`, pid);
  }

  /** Sets the quota in cores; `Infinity` lifts it. */
  limit(cores: number): void {
    const quotaUs = cores === Infinity ? undefined : Math.round(cores * PERIOD_US);
    if (isUnified()) Deno.writeTextFileSync(`${this.dir}/cpu.max`, `${quotaUs ?? "max"} ${PERIOD_US}`);
    else Deno.writeTextFileSync(`${this.dir}/cpu.cfs_quota_us`, `${quotaUs ?? -1}`);
  }

  /** Returns the name of each running process, its CPU time so far, and that of its children that have ended. */
  usage(): { name: string; seconds: number; childSeconds: number }[] {
    return cgroupPids(this.dir).flatMap((pid) => {
      const [, name, rest] = /\((.*)\) (.*)/.exec(readUnlessGone(`/proc/${pid}/stat`)) ?? [];
      if (name === undefined) return [];
      const [user, system, childUser, childSystem] = rest.split(" ").slice(11, 15)
        .map((ticks) => Number(ticks) / TICKS_PER_SECOND);
      return [{ name, seconds: user + system, childSeconds: childUser + childSystem }];
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const dir of [`${this.dir}/system`, this.dir].filter((each) => existsSync(each))) {
      await removeCgroup(dir, { heir: `${this.dir}/..` });
    }
  }
}
