import { until } from "../../support/until.ts";

/** Returns the words of a process's command line; none after its end. */
export function commandLine(pid: number): string[] {
  try {
    return Deno.readTextFileSync(`/proc/${pid}/cmdline`).split("\0").filter((word) => word !== "");
  } catch {
    return []; // it has ended meanwhile
  }
}

/** Returns the name of a process's mount namespace; undefined after its end. */
export function mountNamespace(pid: number): string | undefined {
  try {
    return Deno.readLinkSync(`/proc/${pid}/ns/mnt`);
  } catch {
    return undefined; // it has ended meanwhile
  }
}

/** Returns the pids of all descendants of a process. */
export function childrenOf(pid: number): number[] {
  let text: string;
  try {
    text = Deno.readTextFileSync(`/proc/${pid}/task/${pid}/children`);
  } catch {
    return []; // it has ended meanwhile
  }
  return text.split(" ").filter((word) => word !== "").map(Number).flatMap((
    each,
  ) => [each, ...childrenOf(each)]);
}

/** Kills a process and waits until it has ended or is a zombie. */
export async function killAndWait(pid: number): Promise<void> {
  try {
    Deno.kill(pid, "SIGKILL");
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
  await until(`process ${pid} is gone`, async () => {
    await thaw(pid);
    return commandLine(pid).length === 0;
  });
}

/** Resumes a process that a backup has paused. With cgroups v1, it does not end before that. */
async function thaw(pid: number): Promise<void> {
  const groups = await Deno.readTextFile(`/proc/${pid}/cgroup`).catch(() => ""); // it has ended meanwhile
  const group = /^\d+:freezer:(\/.+)$/m.exec(groups)?.[1];
  if (group === undefined) return;
  // The group can be removed at any time.
  await Deno.writeTextFile(`/sys/fs/cgroup/freezer${group}/freezer.state`, "THAWED").catch(() => {});
}

/**
 * Reports whether a TCP port is open in the network of a process. Takes a fraction of the CPU time of a request. False after the process
 * has ended.
 */
export function isListening(pid: number, port: number): boolean {
  const hex = port.toString(16).toUpperCase().padStart(4, "0");
  try {
    return new RegExp(`:${hex} \\S+ 0A `).test(Deno.readTextFileSync(`/proc/${pid}/net/tcp`));
  } catch {
    return false;
  }
}

/**
 * Returns the command lines of all processes on this machine except curl, which gets the token as an
 * argument.
 */
export function allArguments(): string {
  let text = "";
  for (const { name } of Deno.readDirSync("/proc")) {
    if (!/^\d+$/.test(name)) continue;
    try {
      const line = Deno.readTextFileSync(`/proc/${name}/cmdline`);
      if (!line.startsWith("curl\0")) text += `${line}\n`;
    } catch {
      continue; // the process has ended
    }
  }
  return text;
}
