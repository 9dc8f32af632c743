import { type Command, CommanderError, type CommandUnknownOpts } from "@commander-js/extra-typings";
import { announceCluster } from "./commands/contexts/announce.ts";
import { commandRefusal, flagRefusal } from "./commands/refusals.ts";
import { suggestedCommand } from "./commands/spellings.ts";
import { checkCode, CommandError, exitCode, type Finish } from "./exit.ts";
import type { Io } from "./io.ts";
import { displayOf } from "./options/display.ts";
import { applySettings, type SettingNames } from "./options/settings.ts";

/** The commands with which a command line is run. */
export interface Commands {
  /** Creates a command tree that contains at least the command to run. `finish` receives the exit code. */
  declare(io: Io, finish: Finish): Command | Promise<Command>;
  settingNames: SettingNames;
}

/** Parses a command line and runs its command. Returns the exit code, and throws only for programming errors. */
export async function runCommandLine(
  args: readonly string[],
  { io: given, declare, settingNames }: Commands & { io: Io },
): Promise<number> {
  // Make a mutable copy, because the commands receive `io` before the output flags that modify it are parsed.
  const io = { ...given };
  let code: number = exitCode.failed;
  const pending: Promise<void>[] = [];
  const program = await declare(io, (finished) => code = finished);
  program.hook("preAction", async (root, command) => {
    Object.assign(io, displayOf({ ...root.opts(), ...command.opts() }));
    await applySettings(command, { io, settingNames });
    await announceCluster(command, io);
  });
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
  const name = (command && suggestedCommand(parent, command)) ?? similar?.replace(/, (?=[^,]*$)/, " or ");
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
