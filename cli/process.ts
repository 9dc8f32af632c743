import { pollSocketsEveryTurn } from "../runtime/deno/socket_polling.ts";
import { reasonOf } from "../runtime/lib/errors.ts";
import { denoIo, type Io } from "./io.ts";
import { run } from "./mod.ts";
import { hideSecretArguments } from "./process_arguments.ts";

/** Runs the command line of this process. Returns the exit code. */
export function main(hooks: Pick<Io, "onReady"> = {}): Promise<number> {
  // `cluster` is an alias of `agent`. First, because this can start the process again with its arguments.
  try {
    if (["agent", "cluster"].includes(Deno.args[0])) pollSocketsEveryTurn();
  } catch (error) {
    console.error(`hypercore: under load the agent may read gossip late: ${reasonOf(error)}`);
  }
  hideSecretArguments(Deno.args);
  return run(Deno.args, { ...denoIo(), ...hooks });
}
