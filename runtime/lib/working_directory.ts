/**
 * A working directory loses its path when a folder is covered or released, or when the volume there leaves or is restored. Deno then
 * neither starts, nor starts other programs.
 */

/** Stands in for a working directory that cannot be entered. Nobody can create a file there. tools/launcher.sh uses it too. */
const NOWHERE = "/proc/fs";

/** Returns the path of the working directory; undefined if it has none any more. */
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
