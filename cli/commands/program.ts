import { Command } from "@commander-js/extra-typings";
import type { Finish } from "../exit.ts";
import type { Io } from "../io.ts";
import { ansiOption, progressOption } from "../options/display.ts";
import { addProjectOptions, contextOption } from "../options/mod.ts";
import { onlyFlag } from "../options/settings.ts";
import { beginsWithCommand } from "../small_programs.ts";
import { HELP } from "./help.ts";
import { addSpellings } from "./spellings.ts";

/** Declares some commands. `finish` receives the exit code of the one that runs. */
export type AddCommands = (program: Command, io: Io, finish: Finish) => void;

/** Commands that are declared together. A command line that begins with one of them needs no other group. */
export interface CommandGroup {
  /** Each name has one word, or two for a subcommand. */
  names: readonly string[];
  load(): Promise<AddCommands>;
}

/** Returns the first group that has the command of a command line. */
export function groupOf(args: readonly string[], groups: readonly CommandGroup[]): CommandGroup | undefined {
  return groups.find(({ names }) => beginsWithCommand(args, names));
}

/**
 * Creates a command tree that contains only one group. This is faster, because declaring all commands takes
 * longer than a short command's call to the agent.
 */
export async function programWith(group: CommandGroup, io: Io, finish: Finish): Promise<Command> {
  const program = emptyProgram();
  const add = await group.load();
  add(program, io, finish);
  addSpellings(program);
  return program;
}

/** Creates the root of the command tree, without commands. */
export function emptyProgram(): Command {
  return addProjectOptions(new Command("hypercore"))
    .addOption(onlyFlag(contextOption()))
    .addOption(ansiOption())
    .addOption(progressOption())
    .configureHelp(HELP)
    .enablePositionalOptions();
}
