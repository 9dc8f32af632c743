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
import { parsePointInTime } from "../../parse/duration.ts";
import { addRunOptions, addSpawnOptions } from "./spawn_options.ts";

/** Maximum value of `--tail`, in lines. */
const MAX_TAIL = 1_000_000;
const DOCKER_STATES = ["created", "running", "restarting", "paused", "removing", "exited", "dead"];

/**
 * The frequently used commands, by name. Each function adds one command, so that it can start without
 * building the whole command tree.
 */
export const FREQUENT_COMMANDS: ReadonlyMap<string, typeof addList> = new Map(
  Object.entries({ list: addList, ps: addList, logs: addLogs, run: addRun, exec: addExec }),
);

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

/** Adds `list` and Compose's `ps`. They differ only in that `ps` hides stopped workloads by default. */
function addList(parent: Command, io: Io, finish: Finish): void {
  for (
    const [name, subject] of [["list", "all workloads (containers and microVMs)"], [
      "ps",
      "the workloads (containers and microVMs) that have not stopped",
    ]]
  ) {
    clientCommand(parent, name).description(`list ${subject}; in a project's directory, only that project's`)
      .argument("[ids...]", "only these services, applications or workloads")
      .option("-A, --all-apps", "list the workloads of the whole cluster, even in a project's directory")
      .addOption(
        switchOption("-a, --all", "also list stopped workloads, and one-off containers from run").hideHelp(
          name === "list",
        ),
      )
      .addOption(
        onlyFlag(
          collected("--status <state>", "only workloads in this Docker state, such as exited", parseState),
        ),
      )
      .addOption(
        onlyFlag(collected("--filter <status=state>", "the same as --status", parseStateFilter).hideHelp()),
      )
      .addOption(switchOption("--services", "print only the service names"))
      .option("-q, --quiet", "print only the workload ids")
      .addOption(
        onlyFlag(
          new Option(
            "--format <format>",
            "output format; json prints one line per workload, with the fields of docker compose ps",
          ).choices([
            "table",
            "json",
          ]),
        ),
      )
      .addOption(switchOption("--no-trunc", "print all columns, even on a narrow terminal"))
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
    .argument("[ids...]", "services, applications or workloads (default: the current project)")
    .addOption(
      parsed("--id <id>", "id or name of the workload, as an alternative to the argument", parseWorkloadId),
    )
    .option(
      "-f, --follow",
      "keep printing new output, even when a workload restarts or moves to another node",
    )
    .addOption(
      parsed(
        "-n, --tail <lines>",
        'print only this many lines from the end of the log, or "all"',
        (text) => text === "all" ? Infinity : parseInteger(text, 0, MAX_TAIL),
      ),
    )
    .addOption(
      parsed(
        "--since <time>",
        "only lines since this time, or since a duration ago such as 10m",
        parsePointInTime,
      ),
    )
    .addOption(parsed("--until <time>", "only lines up to this time", parsePointInTime))
    .option("--no-color", "do not color the service names")
    .option("--no-log-prefix", "do not print the service name before each line")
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
    "show the live resource use of workloads, like docker stats",
  )
    .argument("[ids...]", "ids or names of workloads (default: all)")
    .addOption(impliedOption("--no-trunc"))
    .option("--no-stream", "print once instead of refreshing")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { stats } = await import("./stats.ts");
      finish(await stats(ids, options, io));
    });
  clientCommand(program, "cp").description(
    "copy files between a workload and this machine, or out of a backup",
  )
    .argument("<source>", "ID:/path or a local path; - reads a tar archive")
    .argument("<target>", "ID:/path or a local path; - writes a tar archive")
    .option("-a, --archive", "preserve the files' owners and all permission bits")
    .addOption(
      onlyFlag(
        parsed(
          "--at <time>",
          "copy from a backup as of this time, such as 2h, yesterday or latest",
          parseBackupTime,
        ),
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
  workloadCommand(program, "inspect").description("show the details of a workload; --json prints all fields")
    .addOption(jsonOption())
    .action(async (id, options) => {
      const { inspect } = await import("./inspect.ts");
      finish(await inspect(id ?? options.id, options, io));
    });
  workloadCommand(program, "extend").description(
    "postpone the automatic removal of a workload that was started with --ttl",
  )
    .addOption(
      parsed(
        "--ttl <duration>",
        "remove the workload this long from now (default: its original --ttl)",
        parseTtl,
      ),
    )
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
  workloadCommand(program, "attach").description(
    "connect this terminal to a running workload's input and output",
  )
    .option("--no-stdin", "do not connect standard input")
    .option(
      "--detach-keys <keys>",
      "key sequence that disconnects and leaves the process running",
      "ctrl-p,ctrl-q",
    )
    .option("--no-sig-proxy", "do not forward signals, such as Ctrl-C, to the workload")
    .addOption(
      parsed(
        "-n, --tail <lines>",
        "first print this many lines of earlier output",
        (text) => parseInteger(text, 0, MAX_TAIL),
      ),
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
    .argument("[image...]", "a service of the project or an image, followed by the command")
    .usage("[options] SERVICE|IMAGE [ARGUMENT…]")
    .action(async (words, options) => {
      const { run } = await import("./run.ts");
      finish(await run(words, { ...options, ...readRunOptions() }, io));
    });
}

function addExec(parent: Command, io: Io, finish: Finish): void {
  clientCommand(parent, "exec").description("run a command inside a service or workload")
    .addOption(
      parsed(
        "--id <id>",
        "id or name of the workload, as an alternative to the first argument",
        parseWorkloadId,
      ),
    )
    .addOption(
      onlyFlag(new Option("-d, --detach", "run the command in the background, without input and output")),
    )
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
    .option(
      "--detach-keys <keys>",
      "key sequence that disconnects and leaves the process running",
      "ctrl-p,ctrl-q",
    )
    .passThroughOptions()
    .argument("[id...]", "the service or workload, followed by the command and its arguments")
    .usage("[options] ID COMMAND [ARGUMENT…]")
    .action(async (words, options) => {
      const { exec } = await import("./exec.ts");
      finish(await exec(words, options, io));
    });
}
