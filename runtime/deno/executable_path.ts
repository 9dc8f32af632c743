/**
 * Returns the path from which this process was started. After an upgrade has replaced that file, the path leads to the new version,
 * whereas `Deno.execPath` returns the kernel's text, which then ends in " (deleted)". This file can be removed when Deno remembers the path.
 */
export function executablePath(): string {
  return Deno.execPath().replace(/ \(deleted\)$/, "");
}
