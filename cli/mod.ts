import { type Command, CommanderError, type CommandUnknownOpts } from "@commander-js/extra-typings";
import { checkCode, CommandError, exitCode } from "./exit.ts";
import type { Io } from "./io.ts";
import { buildProgram } from "./commands/mod.ts";
import { usageError } from "./usage_error.ts";

/** Runs a command line. Returns the exit code, and throws only for programming errors. */
export async function run(args: readonly string[], io: Io): Promise<number> {
  let code: number = exitCode.failed;
  const pending: Promise<void>[] = [];
  const program = buildProgram(io, (finished) => code = finished);
  configure(program, pending, io);
  try {
    await program.parseAsync([...args], { from: "user" });
    return code;
  } catch (error) {
    if (error instanceof CommanderError) {
      await Promise.all(pending);
      return error.exitCode === 0 ? exitCode.ok : usageCode(args);
    }
    if (error instanceof CommandError) {
      await io.err(`hypercore: ${error.message}\n`);
      return error.code === exitCode.usage || args[0] === "check" ? usageCode(args) : error.code;
    }
    throw error;
  }
}

/**
 * Returns the exit code of a usage error. For `exec` and `run` it is 125, to distinguish it from the exit code of the executed
 * command. For `check`, 1 and 2 would be taken for the state of the cluster.
 */
function usageCode(args: readonly string[]): number {
  if (args[0] === "check") return checkCode.unknown;
  return args[0] === "exec" || args[0] === "run" ? exitCode.clientError : exitCode.usage;
}

function configure(command: Command | CommandUnknownOpts, pending: Promise<void>[], io: Io): void {
  command.exitOverride().configureOutput({
    writeOut: (text) => void pending.push(io.out(text)),
    writeErr: (text) => void pending.push(io.err(text)),
    outputError: (text, write) => write(usageError(text)),
  });
  for (const child of command.commands) configure(child, pending, io);
}
