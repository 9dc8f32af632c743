/**
 * The command line of Hypercore: `main` parses the arguments, runs one command and returns its exit code.
 * bundle_main.ts starts the built program, or a smaller one for `ps`, `inspect` and other short commands
 * (small_programs.ts). The subdirectories are floors, and each imports only from the floors below it:
 *
 * - commands/: the commands, by group.
 * - current_project/: finds the Compose project of the working directory, and resolves names in it.
 * - file_transfer/: packs and extracts the local files of `cp` and `checkout`.
 * - compose/: the reader of Compose files.
 * - client/: the connection to an agent, also over ssh.
 * - options/: the flags that several commands share, settings files and contexts.
 * - parse/: the parsers of values, for flags and Compose files.
 * - output/: tables, progress, notes and JSON.
 *
 * Below them are the files about the process itself, such as io.ts, through which commands reach the operating
 * system, and exit.ts with the exit codes.
 */

import type { Command } from "@commander-js/extra-typings";
import { pollSocketsEveryTurn } from "../runtime/deno/socket_polling.ts";
import { reasonOf } from "../runtime/lib/errors.ts";
import { runCommandLine } from "./command_line.ts";
import { COMMAND_GROUPS } from "./commands/groups.ts";
import { groupOf, programWith } from "./commands/program.ts";
import { showingPaths } from "./commands/shown_paths.ts";
import type { Finish } from "./exit.ts";
import { denoIo, type Io } from "./io.ts";
import { settingNamesOf } from "./options/settings.ts";
import { hideSecretArguments } from "./process_arguments.ts";

export { denoIo };

/** Runs the command line of this process. Returns the exit code. */
export function main(): Promise<number> {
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
  return run(Deno.args, denoIo());
}

/** Runs a command line. Returns the exit code, and throws only for programming errors. */
export function run(args: readonly string[], io: Io): Promise<number> {
  const group = groupOf(args, COMMAND_GROUPS);
  return runCommandLine(args, {
    io,
    async declare(io, finish) {
      const program = await (group ? programWith(group, io, finish) : wholeProgram(io, finish));
      addHooks(program, io);
      return program;
    },
    settingNames: () => settingNames(io),
  });
}

/** Returns the keys that a configuration file may contain: the flags of all commands. */
export async function settingNames(io: Io = denoIo()): Promise<Set<string>> {
  return settingNamesOf(await wholeProgram(io, () => {}));
}

async function wholeProgram(io: Io, finish: Finish): Promise<Command> {
  return (await import("./commands/mod.ts")).buildProgram(io, finish);
}

function addHooks(program: Command, io: Io): void {
  program.hook("preAction", (_, command) => void Object.assign(io, showingPaths(command, io)));
  program.commands.find((command) => command.name() === "backup")?.hook(
    "preSubcommand",
    async (_, subcommand) => {
      const { rejectAmbiguousName } = await import("./commands/backup/ambiguity.ts");
      await rejectAmbiguousName(subcommand, { io, settingNames: () => settingNames(io) });
    },
  );
}
