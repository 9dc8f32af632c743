import { denoIo, type Io } from "./io.ts";
import { run } from "./main.ts";
import { hideSecretArguments } from "./process_arguments.ts";

/** Runs the command line of this process. Returns the exit code. */
export function main(hooks: Pick<Io, "onReady"> = {}): Promise<number> {
  hideSecretArguments(Deno.args);
  return run(Deno.args, { ...denoIo(), ...hooks });
}
