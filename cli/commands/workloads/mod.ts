/**
 * The commands for single workloads, one file each. `list`, `logs` and `stats` also accept applications.
 * spawn_options.ts declares the flags of `spawn` and `run`.
 * session.ts connects the terminal for `run`, `exec` and `attach`.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  addClientOptions,
  clientCommand,
  collected,
  impliedOption,
  jsonOption,
  parsed,
  switchOption,
  workloadCommand,
} from "../../options/mod.ts";
import { parseEnvEntry, parseInteger, parseTtl, parseWorkloadId } from "../../parse/values.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseBackupTime } from "../../parse/backup.ts";
import { parseMoment } from "../../parse/duration.ts";
import { addRunOptions, addSpawnOptions } from "./spawn_options.ts";

/** Maximum value of `--tail`, in lines. */
const MAX_TAIL = 1_000_000;
const DOCKER_STATES = ["created", "running", "restarting", "paused", "removing", "exited", "dead"];

/** The functions that each add one command which users and scripts run often, by its names. */
export const FREQUENT_COMMANDS: ReadonlyMap<string, typeof addList> = new Map(
  Object.entries({ list: addList, ps: addList, logs: addLogs, run: addRun, exec: addExec }),
);

/** Adds the commands spawn, list and logs to `parent`: the top level or, as in the Go original, `cluster`. */
export function addWorkloadCommands(parent: Command, io: Io, finish: Finish): void {
  const spawn = parent.command("spawn").description("start a workload");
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

/** Adds `list` and Compose's `ps`, which differ only in what has stopped. */
function addList(parent: Command, io: Io, finish: Finish): void {
  for (const [name, subject] of [["list", "all workloads"], ["ps", "workloads that have not stopped"]]) {
    clientCommand(parent, name).description(`list ${subject}; in a project's folder, only its own`)
      .argument("[ids...]", "only these services, applications or workloads")
      .option("-A, --all-apps", "list those of the whole cluster, even in a project's folder")
      .addOption(
        switchOption("-a, --all", "also stopped ones, and the jobs of services").hideHelp(name === "list"),
      )
      .addOption(
        onlyFlag(
          collected("--status <state>", "only those in a state of Docker, such as exited", parseState),
        ),
      )
      .addOption(onlyFlag(collected("--filter <status=state>", "the same", parseStateFilter).hideHelp()))
      .addOption(switchOption("--services", "names of their services only"))
      .option("-q, --quiet", "ids only")
      .addOption(
        onlyFlag(
          new Option("--format <format>", "json: a line with Compose's fields for each").choices([
            "table",
            "json",
          ]),
        ),
      )
      .addOption(switchOption("--no-trunc", "all columns, also on a narrow terminal"))
      .addOption(jsonOption())
      .action(async (ids, options) => {
        const { list } = await import("./list.ts");
        finish(await list(ids, { ...options, all: name === "list" || options.all || options.json }, io));
      });
  }
}

function parseState(text: string): string {
  if (DOCKER_STATES.includes(text)) return text;
  throw new Error(`it must be one of ${DOCKER_STATES.join(", ")}`);
}

function parseStateFilter(text: string): string {
  if (text.startsWith("status=")) return parseState(text.slice("status=".length));
  throw new Error("it must be status=STATE");
}

function addLogs(parent: Command, io: Io, finish: Finish): void {
  clientCommand(parent, "logs").description("print the logs of services or workloads")
    .argument("[ids...]", "services, applications or workloads; the project by default")
    .addOption(parsed("--id <id>", "id or name, instead of the argument", parseWorkloadId))
    .option("-f, --follow", "follow new output, also when a workload restarts or moves")
    .addOption(
      parsed(
        "-n, --tail <lines>",
        "only the last lines, or all",
        (text) => text === "all" ? Infinity : parseInteger(text, 0, MAX_TAIL),
      ),
    )
    .addOption(
      parsed("--since <time>", "only lines since a time, or for a duration such as 10m", parseMoment),
    )
    .addOption(parsed("--until <time>", "only lines until a time", parseMoment))
    .option("--no-color", "print the names without colors")
    .option("--no-log-prefix", "print no names before the lines")
    .option("-t, --timestamps", "print the time of each line")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { logs } = await import("./logs.ts");
      finish(await logs(options.id === undefined ? ids : [options.id, ...ids], options, io));
    });
}

/** Adds the commands that work with running workloads, and `run`. */
export function addRunningWorkloadCommands(program: Command, io: Io, finish: Finish): void {
  clientCommand(program, "stats").description(
    "show the resource use of workloads, refreshed on a terminal",
  )
    .argument("[ids...]", "ids or names; all workloads by default")
    .addOption(impliedOption("--no-trunc"))
    .option("--no-stream", "print once instead of refreshing")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { stats } = await import("./stats.ts");
      finish(await stats(ids, options, io));
    });
  clientCommand(program, "cp").description("copy files between a workload and this machine, or from a backup")
    .argument("<source>", "ID:/path or a local path; - reads a tar archive")
    .argument("<target>", "ID:/path or a local path; - writes a tar archive")
    .option("-a, --archive", "keep owners and all permissions")
    .addOption(
      onlyFlag(
        parsed("--at <time>", 'copy from the newest backup up to this time, or "latest"', parseBackupTime),
      ),
    )
    .addOption(onlyFlag(new Option("--offsite", "copy from an offsite backup")))
    .action(async (source, target, options) => {
      if (options.at !== undefined || options.offsite) {
        const { copyFromBackup } = await import("./backup_files.ts");
        return finish(await copyFromBackup({ source, target }, options, io));
      }
      const { cp } = await import("./cp.ts");
      finish(await cp(source, target, options, io));
    });
  workloadCommand(program, "inspect").description("show a workload; with --json everything known about it")
    .addOption(jsonOption())
    .action(async (id, options) => {
      const { inspect } = await import("./inspect.ts");
      finish(await inspect(id ?? options.id, options, io));
    });
  workloadCommand(program, "extend").description("postpone the removal of a workload that has a --ttl")
    .addOption(parsed("--ttl <duration>", "time from now (default: the workload's --ttl)", parseTtl))
    .action(async (id, options) => {
      const { extend } = await import("./extend.ts");
      finish(await extend(id ?? options.id, options, io));
    });
  clientCommand(program, "port-forward").description("forward local ports (127.0.0.1) to a workload")
    .argument("<id>", "service of the project, APP/SERVICE, or a workload")
    .argument("<ports...>", "PORT, LOCAL:PORT, or :PORT for any free local port")
    .action(async (id, ports, options) => {
      const { portForward } = await import("./port_forward.ts");
      finish(await portForward({ id, ports }, options, io));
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
  addRun(program, io, finish);
  addExec(program, io, finish);
}

function addRun(parent: Command, io: Io, finish: Finish): void {
  const run = parent.command("run").description("run a one-off command in a new container");
  const readRunOptions = addRunOptions(run);
  addClientOptions(run).passThroughOptions()
    .argument("[image...]", "a service of the project or an image, and the command")
    .usage("[options] SERVICE|IMAGE [ARGUMENT…]")
    .action(async (words, options) => {
      const { run } = await import("./run.ts");
      finish(await run(words, { ...options, ...readRunOptions() }, io));
    });
}

function addExec(parent: Command, io: Io, finish: Finish): void {
  clientCommand(parent, "exec").description("run a command inside a service or workload")
    .addOption(parsed("--id <id>", "the workload, instead of the first argument", parseWorkloadId))
    .addOption(onlyFlag(new Option("-d, --detach", "run it in the background, without input and output")))
    .option("-i, --interactive", "connect standard input (the default for a service, and with -T)")
    .option("-t, --tty", "allocate a terminal")
    .option(
      "-T, --no-tty",
      "do not allocate a terminal (a service gets one by default when run from a terminal)",
    )
    .addOption(
      collected(
        "-e, --env <K=V|K>",
        "environment variable; K alone takes its value from your environment",
        parseEnvEntry,
      ),
    )
    .option("-u, --user <user[:group]>", "user to run as, by name or uid")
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
