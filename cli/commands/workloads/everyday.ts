/**
 * Declares `list`, `ps`, `logs` and `exec`. They are separate from mod.ts, because the program that
 * cli/everyday.ts starts contains only these commands.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  clientCommand,
  collected,
  detachKeysOption,
  envOption,
  idOption,
  jsonOption,
  lazyAction,
  parsed,
  switchOption,
} from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parsePointInTime } from "../../parse/duration.ts";
import { parseInteger, parseWorkloadId } from "../../parse/values.ts";
import type { CommandGroup } from "../program.ts";

/** Maximum value of `--tail`, in lines. */
export const MAX_TAIL = 1_000_000;
const DOCKER_STATES = ["created", "running", "restarting", "paused", "removing", "exited", "dead"];

/** The commands of cli/everyday.ts. */
export const EVERYDAY_GROUPS: readonly CommandGroup[] = [
  { names: ["list", "ps"], load: () => Promise.resolve(addList) },
  { names: ["logs"], load: () => Promise.resolve(addLogs) },
  { names: ["exec"], load: () => Promise.resolve(addExec) },
];

/** Adds `list` and Compose's `ps`. They differ only in that `ps` hides stopped workloads by default. */
export function addList(parent: Command, io: Io, finish: Finish): void {
  for (
    const [name, subject] of [
      ["list", "all workloads (containers and microVMs)"],
      ["ps", "the workloads (containers and microVMs) that have not stopped"],
    ]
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
        const showsMembers = options.all || options.json;
        finish(await list(ids, { ...options, showsMembers, all: name === "list" || showsMembers }, io));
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

export function addLogs(parent: Command, io: Io, finish: Finish): void {
  clientCommand(parent, "logs").description("print the logs of services or workloads")
    .argument("[ids...]", "services, applications or workloads (default: the current project)")
    .addOption(idOption())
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
    .addOption(
      new Option("--requests", "print the failed and slow HTTP requests instead, with their causes")
        .conflicts("follow"),
    )
    .option("--no-color", "do not color the service names")
    .option("--no-log-prefix", "do not print the service name before each line")
    .option("-t, --timestamps", "print the time of each line")
    .addOption(jsonOption())
    .action(async (ids, options) => {
      const { logs } = await import("./logs.ts");
      finish(await logs(options.id === undefined ? ids : [options.id, ...ids], options, io));
    });
}

export function addExec(parent: Command, io: Io, finish: Finish): void {
  clientCommand(parent, "exec").description("run a command inside a service or workload")
    .addOption(
      parsed(
        "--id <id>",
        "id or name of the workload, as an alternative to the first argument",
        parseWorkloadId,
      ),
    )
    .addOption(switchOption("-d, --detach", "run the command in the background, without input and output"))
    .option("-i, --interactive", "connect standard input (the default for a service, and with -T)")
    .option("-t, --tty", "allocate a terminal")
    .option(
      "-T, --no-tty",
      "do not allocate a terminal (a service gets one by default when run from a terminal)",
    )
    .addOption(envOption())
    .option("-u, --user <user[:group]>", "user to run as, by name or uid")
    .option("-w, --workdir <dir>", "working directory")
    .addOption(detachKeysOption())
    .passThroughOptions()
    .argument("[id...]", "the service or workload, followed by the command and its arguments")
    .usage("[options] ID COMMAND [ARGUMENT…]")
    .action(lazyAction(async () => (await import("./exec.ts")).exec, { io, finish }));
}
