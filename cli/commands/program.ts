import { Command } from "@commander-js/extra-typings";
import { ansiOption, progressOption } from "../options/display.ts";
import { addProjectOptions, contextOption } from "../options/mod.ts";
import { onlyFlag } from "../options/settings.ts";
import { HELP } from "./help.ts";
import { addSpellings } from "./spellings.ts";

/**
 * Creates a command tree that contains only what `add` declares. This is faster, because declaring all
 * commands takes longer than a short command's call to the agent.
 */
export function programWith(add: (program: Command) => void): Command {
  const program = emptyProgram();
  add(program);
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
