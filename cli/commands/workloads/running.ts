/** Declares the commands for running workloads. They are separate from mod.ts, because cli/simple.ts contains only these. */

import { type Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  clientCommand,
  detachKeysOption,
  impliedOption,
  jsonOption,
  lazyAction,
  parsed,
  switchOption,
  workloadCommand,
} from "../../options/mod.ts";
import { parseInteger, parseTtl } from "../../parse/values.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseBackupTime } from "../../parse/backup_time.ts";
import { MAX_TAIL } from "./everyday.ts";

/** Adds the commands that work with running workloads, except for `exec`. */
export function addRunningWorkloadCommands(program: Command, io: Io, finish: Finish): void {
  clientCommand(program, "stats").description(
    "show the live resource use of workloads, like docker stats",
  )
    .argument("[ids...]", "ids or names of workloads (default: all)")
    .addOption(impliedOption("--no-trunc"))
    .option("--no-stream", "print once instead of refreshing")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./stats.ts")).stats, { io, finish }));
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
    .addOption(switchOption("--offsite", "copy from an offsite backup"))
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
    .action(lazyAction(async () => (await import("./inspect.ts")).inspect, { io, finish }));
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
    .action(lazyAction(async () => (await import("./extend.ts")).extend, { io, finish }));
  clientCommand(program, "port-forward").description("forward local ports (127.0.0.1) to a workload")
    .argument("<id>", "service of the project, APP/SERVICE, or a workload")
    .argument("<ports...>", "PORT, LOCAL:PORT, or :PORT for any free local port")
    .action(lazyAction(async () => (await import("./port_forward.ts")).portForward, { io, finish }));
  workloadCommand(program, "attach").description(
    "connect this terminal to a running workload's input and output",
  )
    .option("--no-stdin", "do not connect standard input")
    .addOption(detachKeysOption())
    .option("--no-sig-proxy", "do not forward signals, such as Ctrl-C, to the workload")
    .addOption(
      parsed(
        "-n, --tail <lines>",
        "first print this many lines of earlier output",
        (text) => parseInteger(text, 0, MAX_TAIL),
      ),
    )
    .action(lazyAction(async () => (await import("./attach.ts")).attach, { io, finish }));
}
