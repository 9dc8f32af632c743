/**
 * The commands for single workloads, one file each. `list`, `logs` and `stats` also accept applications.
 * cli/options/spawn.ts declares the flags of `spawn` and `run`.
 * session.ts connects the terminal for `run`, `exec` and `attach`.
 */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { addClientOptions } from "../../options/mod.ts";
import { addList, addLogs } from "./everyday.ts";
import { addRunOptions, addSpawnOptions } from "../../options/spawn.ts";

/**
 * Adds the commands `spawn`, `list` and `logs` to `parent`, which is the top level or, as in the upstream Go
 * program, `cluster`.
 */
export function addWorkloadCommands(parent: Command, io: Io, finish: Finish): void {
  const spawn = parent.command("spawn").description(
    "start a standalone workload (one container or microVM) from an image, without a Compose file",
  );
  const readSpawnOptions = addSpawnOptions(spawn);
  addClientOptions(spawn).argument("[image...]", "the image, optionally followed by -- and a command")
    .usage("[options] IMAGE [-- ARGUMENT…]")
    .action(async (words, options) => {
      const { spawn } = await import("./spawn.ts");
      finish(await spawn(words, { ...options, ...readSpawnOptions() }, io));
    });
  addList(parent, io, finish);
  addLogs(parent, io, finish);
}

/** Adds the command `run`. */
export function addRun(parent: Command, io: Io, finish: Finish): void {
  const run = parent.command("run").description("run a one-off command in a new container");
  const readRunOptions = addRunOptions(run);
  addClientOptions(run).passThroughOptions()
    .argument("[image...]", "a service of the project or an image, followed by the command")
    .usage("[options] SERVICE|IMAGE [ARGUMENT…]")
    .action(async (words, options) => {
      const { run } = await import("./run.ts");
      finish(await run(words, { ...options, ...readRunOptions() }, io));
    });
}
