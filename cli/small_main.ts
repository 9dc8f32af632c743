import { runCommandLine } from "./command_line.ts";
import { type CommandGroup, groupOf, programWith } from "./commands/program.ts";
import { denoIo } from "./io.ts";
import { hideSecretArguments } from "./process_arguments.ts";

/**
 * Runs the command line of this process, and returns the exit code. `settingNames` are the keys that a
 * configuration file may contain.
 */
export type SmallMain = (settingNames: readonly string[]) => Promise<number>;

/** Returns the main function of a small program (small_programs.ts). The command line must begin with a command of `groups`. */
export function smallMain(groups: readonly CommandGroup[]): SmallMain {
  return (settingNames) => {
    hideSecretArguments(Deno.args);
    return runCommandLine(Deno.args, {
      io: denoIo(),
      declare: (io, finish) => programWith(groupOf(Deno.args, groups)!, io, finish),
      settingNames: () => Promise.resolve(new Set(settingNames)),
    });
  };
}
