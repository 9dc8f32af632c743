import { Command } from "@commander-js/extra-typings";
import { ansiOption, progressOption } from "../options/display.ts";
import { addProjectOptions } from "../options/mod.ts";
import type { Finish } from "../exit.ts";
import type { Io } from "../io.ts";
import { HELP } from "./help.ts";
import { addSpellings } from "./spellings.ts";
import { FREQUENT_COMMANDS } from "./workloads/mod.ts";

/**
 * Creates a command tree that contains only the command `name`, if that is a frequently used one. Otherwise
 * returns undefined. This is faster, because declaring all commands takes longer than such a command's call
 * to the agent.
 */
export function programOf(name: string, io: Io, finish: Finish): Command | undefined {
  const add = FREQUENT_COMMANDS.get(name);
  if (add === undefined) return undefined;
  const program = emptyProgram();
  add(program, io, finish);
  addSpellings(program);
  return program;
}

/** Creates the root of the command tree, without commands. */
export function emptyProgram(): Command {
  return addProjectOptions(new Command("hypercore"))
    .addOption(ansiOption())
    .addOption(progressOption())
    .configureHelp(HELP)
    .enablePositionalOptions();
}
