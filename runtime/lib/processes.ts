/** User and group id of the proxy's process. It needs no account: neither useradd nor systemd assigns ids from 65520 to 65533. */
export const PROXY_USER = 65_521;

/** Parses /proc/PID/stat; see proc_pid_stat(5). `startedAt` tells a process from a later one with its pid, and is absent for an empty text. */
export function parseStat(text: string): { state: string; threads: number; startedAt?: string } {
  const fields = text.slice(text.lastIndexOf(")") + 2).split(" ");
  return { state: fields[0], threads: Number(fields[17]), startedAt: fields[19] };
}

/** Stands in for a working directory that cannot be entered. Nobody can create a file there. tools/launcher.sh uses it too. */
const NOWHERE = "/proc/fs";

/**
 * Returns the path of this process's working directory; undefined if it has lost that, as when a folder is covered or its volume leaves.
 * Deno then neither starts, nor starts other programs.
 */
export function presentDirectory(): string | undefined {
  try {
    return Deno.cwd() === NOWHERE ? undefined : Deno.cwd();
  } catch {
    return undefined; // it was deleted or unmounted
  }
}

/** Enters what is at a path now. If that fails, so does each later use of a relative path. */
export function enterAnew(path: string): void {
  try {
    Deno.chdir(path);
  } catch (error) {
    // As in another user's home, after `sudo -u`.
    const isOnlyClosed = error instanceof Deno.errors.PermissionDenied && presentDirectory() === path;
    if (!isOnlyClosed && Deno.build.os === "linux") Deno.chdir(NOWHERE);
  }
}

/** Returns the `cwd` with which a program can start; undefined if it can inherit that of this process. */
export function directoryForChild(): string | undefined {
  try {
    Deno.statSync(Deno.cwd());
  } catch {
    return Deno.build.os === "linux" ? NOWHERE : undefined;
  }
}
