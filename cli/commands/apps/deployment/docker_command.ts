import type { Io } from "../../../io.ts";

/** Reports whether the user's PATH has a program named `docker`. Starts no process. */
export function hasDockerCommand(io: Pick<Io, "environment">): boolean {
  return (io.environment().PATH ?? "").split(":").some((directory) => isFile(`${directory}/docker`));
}

function isFile(path: string): boolean {
  try {
    return Deno.statSync(path).isFile;
  } catch {
    return false; // The file is missing, or the user may not search its directory.
  }
}
