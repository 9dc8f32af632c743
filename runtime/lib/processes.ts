import { existsSync } from "node:fs";

/**
 * User and group id under which the proxy process runs. No account is needed, because neither useradd nor
 * systemd assigns ids from 65520 to 65533.
 */
export const PROXY_USER = 65_521;

let isProcMounted: boolean | undefined;

/** Whether this system has Linux's /proc. One without it, such as macOS, can only be a client. */
export function hasProc(): boolean {
  return isProcMounted ??= existsSync("/proc/self/fd");
}

/**
 * Parses /proc/PID/stat; see proc_pid_stat(5). `startedAt` distinguishes a process from a later process with
 * the same pid, and is absent if `text` is empty.
 */
export function parseStat(text: string): { state: string; threads: number; startedAt?: string } {
  const fields = text.slice(text.lastIndexOf(")") + 2).split(" ");
  return { state: fields[0], threads: Number(fields[17]), startedAt: fields[19] };
}

/**
 * Fallback working directory for when the real one cannot be entered. Nobody can create files in it.
 * tools/launcher.sh uses the same path.
 */
const FALLBACK_DIRECTORY = "/proc/fs";

/**
 * Returns the path of this process's working directory, or undefined if that directory is gone. That happens
 * if a volume is mounted in its place (it becomes a managed directory), or if that volume moves to another
 * node. Without a working directory, Deno can neither start up nor spawn programs.
 */
export function workingDirectoryPath(): string | undefined {
  try {
    return Deno.cwd() === FALLBACK_DIRECTORY ? undefined : Deno.cwd();
  } catch {
    return undefined; // The working directory was deleted or unmounted.
  }
}

/**
 * Changes the working directory to whatever is at `path` now, for example after something was mounted there.
 * If that fails, every later use of a relative path fails too.
 */
export function reenterDirectory(path: string): void {
  try {
    Deno.chdir(path);
  } catch (error) {
    // Stay in the current directory if it is still the right one and only permission is lacking, as in
    // another user's home directory after `sudo -u`.
    const isOnlyClosed = error instanceof Deno.errors.PermissionDenied && workingDirectoryPath() === path;
    if (!isOnlyClosed && hasProc()) Deno.chdir(FALLBACK_DIRECTORY);
  }
}

/**
 * Returns a fallback `cwd` for a child process if this process's working directory is unusable. Returns
 * undefined if the child can inherit the working directory.
 */
export function directoryForChild(): string | undefined {
  try {
    Deno.statSync(Deno.cwd());
  } catch {
    return hasProc() ? FALLBACK_DIRECTORY : undefined;
  }
}

/** Reports whether this process has the capability with the number `bit`. */
export function hasCapability(bit: bigint): boolean {
  const [, effective = "0"] = /^CapEff:\s*(\w+)$/m.exec(Deno.readTextFileSync("/proc/self/status")) ?? [];
  return (BigInt(`0x${effective}`) >> bit & 1n) === 1n;
}
