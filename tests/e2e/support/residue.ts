import { createHash } from "node:crypto";
import { BACKUP_CGROUP } from "../../../runtime/lib/mounts.ts";
import type { LiveAgent } from "./live_agent.ts";

/** Resources of an agent on the machine: counts and names that must return to their initial values. */
export type Residue = Record<string, number | string[]>;

const SHIM_SOCKETS = "/run/containerd/s";

/**
 * Returns the resources of an agent and its containerd. Those of other agents on this machine are excluded by
 * their names.
 */
export async function residueOf(agent: LiveAgent, ids: readonly string[]): Promise<Residue> {
  return {
    ...await agent.inventory(),
    agentFds: [agentPid(agent), ...await agent.proxyPids()].reduce((sum, pid) => sum + openFiles(pid), 0),
    containerdFds: openFiles(agent.containerdPid),
    shims: shims(agent.namespace),
    cgroups: cgroups(agent.namespace),
    mounts: mounts([agent.dataDir, agent.stateDir]),
    shimSockets: shimSockets(agent, ids),
  };
}

/** Returns the agent's pid. */
export function agentPid(agent: LiveAgent): number {
  return pidsWith((args) =>
    args.includes("agent") && args.includes(agent.dataDir) && !args[0].endsWith("sh")
  )[0];
}

/** Returns the resident memory of a process, MiB. */
export function rssMiB(pid: number): number {
  return Number(/VmRSS:\s+(\d+)/.exec(Deno.readTextFileSync(`/proc/${pid}/status`))?.[1]) / 1024;
}

/** Returns the CPU time of a process and its threads, milliseconds. */
export function cpuMs(pid: number): number {
  const fields = Deno.readTextFileSync(`/proc/${pid}/stat`).split(") ")[1].split(" ");
  // Fields 14 and 15 of /proc/PID/stat (proc(5)), in ticks of 10 ms.
  return (Number(fields[11]) + Number(fields[12])) * 10;
}

function openFiles(pid: number): number {
  return entries(`/proc/${pid}/fd`).length;
}

function shims(namespace: string): string[] {
  return pidsWith((args) => args[0].includes("containerd-shim") && args.includes(namespace)).map(String);
}

function pidsWith(matches: (args: string[]) => boolean): number[] {
  return entries("/proc").map(Number).filter((pid) => {
    if (!(pid > 1)) return false;
    try {
      const args = Deno.readTextFileSync(`/proc/${pid}/cmdline`).split("\0");
      return args[0] !== "" && matches(args);
    } catch {
      return false; // the process has ended
    }
  });
}

/** Returns the cgroups of containers, in every hierarchy. */
function cgroups(namespace: string): string[] {
  const roots = ["/sys/fs/cgroup", ...entries("/sys/fs/cgroup").map((name) => `/sys/fs/cgroup/${name}`)];
  return roots.flatMap((root) =>
    [...directories(`${root}/${namespace}`)].filter((name) => name !== BACKUP_CGROUP).map((name) =>
      `${root}/${namespace}/${name}`
    )
  );
}

function mounts(dirs: readonly string[]): string[] {
  return Deno.readTextFileSync("/proc/mounts").split("\n").map((line) => line.split(" ")[1] ?? "")
    .filter((point) => dirs.some((dir) => point.startsWith(`${dir}/`)));
}

/**
 * Returns the ids of those containers whose shim still has a socket; containerd derives its name from the id.
 */
function shimSockets(agent: LiveAgent, ids: readonly string[]): string[] {
  const there = new Set(entries(SHIM_SOCKETS));
  const socket = `${agent.dataDir}/containerd.sock`;
  return ids.filter((id) =>
    there.has(createHash("sha256").update(`${socket}/${agent.namespace}/${id}`).digest("hex"))
  );
}

function* directories(dir: string): Iterable<string> {
  for (const name of entries(dir)) {
    try {
      if (Deno.statSync(`${dir}/${name}`).isDirectory) yield name;
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
  }
}

function entries(dir: string): string[] {
  try {
    return [...Deno.readDirSync(dir)].map(({ name }) => name);
  } catch (error) {
    // The process, cgroup or directory is gone; ESRCH and ENODEV have no error class.
    if (error instanceof Error) return [];
    throw error;
  }
}
