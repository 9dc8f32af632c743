import type { ContainerdSupervisor } from "../containerd/mod.ts";
import type { ContainerEngine } from "../engine.ts";
import { cgroupHierarchies, cgroupTree } from "../kernel/cgroups.ts";
import { readCounters } from "../kernel/kernel_files.ts";
import { signalProcess } from "../lib/command.ts";
import { directories } from "../lib/files.ts";

/**
 * Inspects and kills the processes of containerd and its containers. Only `ping` needs containerd to respond,
 * and no method accesses a disk.
 */
export interface RuntimeProcesses {
  /** Resolves once containerd has answered a call. Throws `unavailable` or `timeout`. */
  ping(): Promise<unknown>;
  /**
   * Returns whether the containerd that the agent has started is busy: it is using a CPU, or is waiting for a
   * CPU or the disk. This tells a slow containerd from a hanging one, whose process is sleeping or stopped.
   */
  isBusy(): Promise<boolean>;
  /**
   * Kills the containerd that the agent has started, so that its supervisor restarts it. The containers keep
   * running.
   */
  restart(): void;
  /** Returns whether all processes of a container are known to have exited. */
  hasEnded(id: string): Promise<boolean>;
  /** Kills the processes of a container, if it has any. */
  kill(id: string): Promise<void>;
}

/** Creates the {@linkcode RuntimeProcesses} for this machine. `namespace` is the containerd namespace. */
export function runtimeProcesses(
  supervisor: Pick<ContainerdSupervisor, "pid" | "kill">,
  { engine, namespace }: { engine: Pick<ContainerEngine, "health">; namespace: string },
): RuntimeProcesses {
  return {
    ping: () => engine.health(),
    isBusy: async () => supervisor.pid !== undefined && await hasBusyThread(supervisor.pid),
    restart: () => supervisor.kill(),
    hasEnded: async (id) => (await pidsIn(`${namespace}/${id}`))?.length === 0,
    async kill(id) {
      for (const pid of await pidsIn(`${namespace}/${id}`) ?? []) signalProcess(pid, "SIGKILL");
    },
  };
}

async function hasBusyThread(pid: number): Promise<boolean> {
  const threads = await directories(`/proc/${pid}/task`);
  return threads.some((thread) => /\) [RD] /.test(readCounters(`/proc/${pid}/task/${thread}/stat`)));
}

/**
 * Returns the pids in a cgroup and its descendants. Returns undefined if the cgroup does not exist, which is
 * the case with some runtimes.
 */
export async function pidsIn(cgroup: string): Promise<number[] | undefined> {
  for (const hierarchy of await cgroupHierarchies()) {
    const groups = await cgroupTree(`${hierarchy}/${cgroup}`);
    if (groups.length === 0) continue;
    return groups.flatMap((group) => readCounters(`${group}/cgroup.procs`).split("\n")).map(Number).filter((
      pid,
    ) => pid > 0);
  }
}
