/**
 * The command line for `list`, `ps`, `logs` and `exec` alone. tools/build.sh bundles it as a program of its
 * own, because the time that a program needs to start grows with its size. tests/tidy_test.ts checks what
 * it may import.
 */

import { runCommandLine } from "./command_line.ts";
import { programWith } from "./commands/program.ts";
import { EVERYDAY_COMMANDS } from "./commands/workloads/everyday.ts";
import { denoIo } from "./io.ts";
import type { SettingNames } from "./options/settings.ts";
import { hideSecretArguments } from "./process_arguments.ts";

/** Runs the command line of this process, which must begin with one of these commands. Returns the exit code. */
export function main(settingNames: SettingNames): Promise<number> {
  hideSecretArguments(Deno.args);
  const add = EVERYDAY_COMMANDS.get(Deno.args[0])!;
  return runCommandLine(Deno.args, {
    io: { ...denoIo(), startTimer },
    declare: (io, finish) => programWith((program) => add(program, io, finish)),
    settingNames,
  });
}

/** Deno implements `setTimeout` with Node's modules, which it compiles at every start. This timer needs none. */
function startTimer(ms: number, action: () => void): () => void {
  const expired = AbortSignal.timeout(Math.ceil(ms));
  expired.addEventListener("abort", action);
  return () => expired.removeEventListener("abort", action);
}
