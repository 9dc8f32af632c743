/**
 * The command line of Hypercore: `main` parses the arguments, runs one command and returns its exit code.
 * commands/ has the commands by group, client/ their connection to an agent, compose/ the reader of Compose files.
 * Commands reach the operating system through `Io` (io.ts). bundle_main.ts starts the built program.
 */

import { type Command, CommanderError, type CommandUnknownOpts } from "@commander-js/extra-typings";
import { pollSocketsEveryTurn } from "../runtime/deno/socket_polling.ts";
import { reasonOf } from "../runtime/lib/errors.ts";
import { programOf } from "./commands/program.ts";
import { commandRefusal, flagRefusal } from "./commands/refusals.ts";
import { currentSpelling, suggestedCommand } from "./commands/spellings.ts";
import { showingPaths } from "./commands/shown_paths.ts";
import { checkCode, CommandError, exitCode } from "./exit.ts";
import { denoIo, type Io } from "./io.ts";
import { displayOf } from "./options/display.ts";
import { applySettings } from "./options/settings.ts";
import { hideSecretArguments } from "./process_arguments.ts";

/** Runs the command line of this process. Returns the exit code. */
export function main(hooks: Pick<Io, "onReady"> = {}): Promise<number> {
  // When starting the agent, configure Deno's socket polling before anything else, because that may
  // re-execute the process with the same arguments. `cluster` is an alias of the command `agent`.
  try {
    if (["agent", "cluster"].includes(Deno.args[0])) pollSocketsEveryTurn();
  } catch (error) {
    console.error(
      `hypercore: under load the agent may be slow to respond to other nodes: ${reasonOf(error)}`,
    );
  }
  hideSecretArguments(Deno.args);
  return run(Deno.args, { ...denoIo(), ...hooks });
}

/** Runs a command line. Returns the exit code, and throws only for programming errors. */
export async function run(args: readonly string[], given: Io): Promise<number> {
  // Make a mutable copy, because the commands receive `io` before the output flags that modify it are parsed.
  const io = { ...given };
  let code: number = exitCode.failed;
  const pending: Promise<void>[] = [];
  const finish = (finished: number) => code = finished;
  const wholeProgram = async () => (await import("./commands/mod.ts")).buildProgram(io, finish);
  const program = programOf(args[0], io, finish) ?? await wholeProgram();
  program.hook("preAction", (root, command) => {
    Object.assign(io, displayOf({ ...root.opts(), ...command.opts() }));
    Object.assign(io, showingPaths(command, io));
    return applySettings(command, { io, wholeProgram });
  });
  program.commands.find((command) => command.name() === "backup")?.hook(
    "preSubcommand",
    async (_, subcommand) => {
      const { rejectAmbiguousName } = await import("./commands/backup/ambiguity.ts");
      await rejectAmbiguousName(subcommand, io);
    },
  );
  configure(program, pending, io);
  try {
    await program.parseAsync([...args], { from: "user" });
    return code;
  } catch (error) {
    if (error instanceof CommanderError) {
      await Promise.all(pending);
      return error.exitCode === 0 ? exitCode.ok : usageCode(program.args);
    }
    if (error instanceof CommandError) {
      await io.err(`hypercore: ${error.message}\n`);
      return error.code === exitCode.usage || program.args[0] === "check"
        ? usageCode(program.args)
        : error.code;
    }
    throw error;
  }
}

/**
 * Returns the exit code of a usage error. For `exec` and `run` it is 125, to distinguish it from the exit
 * code of the executed command. For `check` it is 3, because 1 and 2 report the state of the cluster.
 */
function usageCode(args: readonly string[]): number {
  if (args[0] === "check") return checkCode.unknown;
  return args[0] === "exec" || args[0] === "run" ? exitCode.clientError : exitCode.usage;
}

function configure(command: Command | CommandUnknownOpts, pending: Promise<void>[], io: Io): void {
  command.exitOverride().configureOutput({
    writeOut: (text) => void pending.push(io.out(text)),
    writeErr: (text) => void pending.push(io.err(text)),
    outputError: (text, write) => write(usageError(text, command)),
  });
  for (const child of command.commands) configure(child, pending, io);
}

/** Matches an error message of Commander, with suggested names on an optional second line. */
const ERROR = /^error: (.*?)(?:\n\(Did you mean (?:one of )?(.*)\?\))?\n$/s;
const UNKNOWN_COMMAND = /^unknown command '(.*)'$/;
/** Captures an unknown flag without its value, and without further letters after a short one. */
const UNKNOWN_FLAG = /^unknown option '(--[^=']+|-\w)/;
/**
 * Matches Commander's error for an invalid value. Captures the flag and the reason, but not the value: the reason already contains
 * it, unless it is secret.
 */
const INVALID_VALUE =
  /^(?:option '(?:-\w, )?(--[\w-]+)[^']*' argument|command-argument value) '.*' is invalid(?: for argument '[^']*')?\. (?!Allowed choices)(.*)$/s;

/** Converts an error message of Commander to a one-line message of this program. */
function usageError(text: string, parent: CommandUnknownOpts): string {
  const [, message = text.trimEnd(), similar] = ERROR.exec(text) ?? [];
  const refusal = refusalOf(message, parent);
  if (refusal !== undefined) return `hypercore: ${refusal}\n`;
  const [, flag, invalid] = INVALID_VALUE.exec(message) ?? [];
  const error = invalid === undefined ? message : flag === undefined ? invalid : `${flag}: ${invalid}`;
  const command = UNKNOWN_COMMAND.exec(error)?.[1];
  const reason = command === undefined ? error : `unknown command "${command}"`;
  const suggestions = similar?.split(", ").map((name) => currentSpelling(parent, name)).join(", ");
  const name = (command && suggestedCommand(parent, command)) ?? suggestions?.replace(/, (?=[^,]*$)/, " or ");
  const hint = name !== undefined ? `; did you mean ${name}?` : command !== undefined ? "; see --help" : "";
  return `hypercore: ${reason}${hint}\n`;
}

/**
 * Returns a replacement for Commander's error message if the unknown command or flag is one of Docker
 * Compose's. Otherwise returns undefined.
 */
function refusalOf(message: string, command: CommandUnknownOpts): string | undefined {
  if (command.parent?.parent) return undefined;
  const word = UNKNOWN_COMMAND.exec(message)?.[1];
  if (word !== undefined) return command.parent === null ? commandRefusal(word) : undefined;
  const flag = UNKNOWN_FLAG.exec(message)?.[1];
  if (flag === undefined) return undefined;
  // The flag exists, so it was rejected for having a value. Explain that, because Compose accepts boolean
  // flags in the form --flag=false.
  if (command.options.some(({ long }) => long === flag)) {
    return `${flag} takes no value: give it alone, or leave it out`;
  }
  return flagRefusal([command.name(), ...command.aliases()], flag);
}
