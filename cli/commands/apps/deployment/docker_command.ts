import type { Io } from "../../../io.ts";
import { isFile } from "../../../../runtime/lib/programs.ts";

/** Reports whether the user's PATH has a program named `docker`. Starts no process. */
export function hasDockerCommand(io: Pick<Io, "environment">): boolean {
  return (io.environment().PATH ?? "").split(":").some((directory) => isFile(`${directory}/docker`));
}
