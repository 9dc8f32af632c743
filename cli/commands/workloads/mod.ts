/**
 * The commands for single workloads, one file each. `logs`, `stats` and `restart` also accept applications.
 * spawn_options.ts declares the flags of `spawn` and `run`.
 * session.ts connects the terminal for `run`, `exec` and `attach`.
 */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  addClientOptions,
  clientCommand,
  collected,
  jsonOption,
  parsed,
  workloadCommand,
} from "../../options/mod.ts";
import { parseEnvEntry, parseInteger, parseWorkloadId } from "../../parse/values.ts";
import { parseMoment } from "../../parse/duration.ts";
import { addRunOptions, addSpawnOptions } from "./spawn_options.ts";

/** Maximum grace period of a stop, milliseconds: a day. */
const MAX_GRACE_MS = 86_400_000;
/** Maximum value of `--tail`, in lines. */
const MAX_TAIL = 1_000_000;

/** Adds the commands spawn, list, stop and logs to `parent`: the top level or, as in the Go original, `cluster`. */
export function addWorkloadCommands(parent: Command, io: Io, finish: Finish): void {
  const spawn = parent.command("spawn").description("start a workload");
  const readSpawnOptions = addSpawnOptions(spawn);
  addClientOptions(spawn).argument("[image...]", "the image, and after -- what replaces its command")
    .usage("[options] IMAGE [-- ARGUMENT…]")
    .action(async (words, options) => {
      const { spawn } = await import("./spawn.ts");
      finish(await spawn(words, { ...options, ...readSpawnOptions() }, io));
    });
  clientCommand(parent, "list").aliases(["ps", "ls"]).description("list workloads")
    .addOption(jsonOption())
    .option("-q, --quiet", "ids only")
    .action(async (options) => {
      const { list } = await import("./list.ts");
      finish(await list(options, io));
    });
  clientCommand(parent, "stop").alias("rm").description("stop and remove workloads")
    .argument("[ids...]", "ids or names")
    .addOption(parsed("--id <id>", "id or name, instead of the argument", parseWorkloadId))
    .addOption(graceOption())
    .option("--volumes", "also delete its volumes and their data")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { stop } = await import("./stop.ts");
      finish(await stop(options.id === undefined ? ids : [options.id, ...ids], options, io));
    });
  clientCommand(parent, "logs").description("print the logs of workloads")
    .argument("[ids...]", "ids or names")
    .addOption(parsed("--id <id>", "id or name, instead of the argument", parseWorkloadId))
    .option("-f, --follow", "follow new output, also when a workload restarts or moves")
    .addOption(parsed("-n, --tail <lines>", "only the last lines", (text) => parseInteger(text, 0, MAX_TAIL)))
    .addOption(
      parsed("--since <time>", "only lines since a time, or for a duration such as 10m", parseMoment),
    )
    .addOption(parsed("--until <time>", "only lines until a time", parseMoment))
    .option("-t, --timestamps", "print the time of each line")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { logs } = await import("./logs.ts");
      finish(await logs(options.id === undefined ? ids : [options.id, ...ids], options, io));
    });
}

/** Adds the commands that work with running workloads, and `run`. */
export function addRunningWorkloadCommands(program: Command, io: Io, finish: Finish): void {
  clientCommand(program, "stats").alias("top").description(
    "show the resource use of workloads, refreshed on a terminal",
  )
    .argument("[ids...]", "ids or names; all workloads by default")
    .option("--no-stream", "print it once")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { stats } = await import("./stats.ts");
      finish(await stats(ids, options, io));
    });
  clientCommand(program, "cp").description("copy files between a workload and this machine")
    .argument("<source>", "ID:/path or a local path; - reads a tar archive")
    .argument("<target>", "ID:/path or a local path; - writes a tar archive")
    .option("-a, --archive", "keep owners and all permissions")
    .action(async (source, target, options) => {
      const { cp } = await import("./cp.ts");
      finish(await cp(source, target, options, io));
    });
  workloadCommand(program, "inspect").description("show a workload; with --json everything known about it")
    .addOption(jsonOption())
    .action(async (id, options) => {
      const { inspect } = await import("./inspect.ts");
      finish(await inspect(id ?? options.id, options, io));
    });
  workloadCommand(program, "restart").description(
    "end a workload's process and start it again, with its files, or replace the replicas of an application",
  )
    .addOption(graceOption())
    .addOption(jsonOption())
    .action(async (id, options) => {
      const { restart } = await import("./restart.ts");
      finish(await restart(id ?? options.id, options, io));
    });
  workloadCommand(program, "attach").description("connect to a workload's input and output")
    .option("--no-stdin", "do not connect standard input")
    .option("--detach-keys <keys>", "key sequence that detaches", "ctrl-p,ctrl-q")
    .option("--no-sig-proxy", "do not forward signals")
    .addOption(
      parsed("-n, --tail <lines>", "show the last lines first", (text) => parseInteger(text, 0, MAX_TAIL)),
    )
    .action(async (id, options) => {
      const { attach } = await import("./attach.ts");
      finish(await attach(id ?? options.id, options, io));
    });
  const run = program.command("run").description("run a command in a new container until its end");
  const readRunOptions = addRunOptions(run);
  addClientOptions(run).passThroughOptions()
    .argument("[image...]", "the image, and arguments of its command")
    .usage("[options] IMAGE [ARGUMENT…]")
    .action(async (words, options) => {
      const { run } = await import("./run.ts");
      finish(await run(words, { ...options, ...readRunOptions() }, io));
    });
  clientCommand(program, "exec").description("run a command inside a workload")
    .addOption(parsed("--id <id>", "the workload, instead of the first argument", parseWorkloadId))
    .option("-i, --interactive", "connect standard input")
    .option("-t, --tty", "allocate a terminal")
    .addOption(
      collected(
        "-e, --env <K=V|K>",
        "environment variable; K alone takes its value from here",
        parseEnvEntry,
      ),
    )
    .option("-u, --user <user[:group]>", "run as, by name or number")
    .option("-w, --workdir <dir>", "working directory")
    .option("--detach-keys <keys>", "key sequence that detaches", "ctrl-p,ctrl-q")
    .passThroughOptions()
    .argument("[id...]", "the workload, the command and its arguments")
    .usage("[options] ID COMMAND [ARGUMENT…]")
    .action(async (words, options) => {
      const { exec } = await import("./exec.ts");
      finish(await exec(words, options, io));
    });
}

function graceOption() {
  const parse = (text: string) => parseInteger(text, 0, MAX_GRACE_MS);
  return parsed("--grace <ms>", "wait before SIGKILL (default: as spawned)", parse);
}
