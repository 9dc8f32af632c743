/** Declares `events`. It is separate from mod.ts, because cli/simple.ts contains only this command. */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction, parsed } from "../../options/mod.ts";
import { parsePointInTime } from "../../parse/duration.ts";

export function addEvents(program: Command, io: Io, finish: Finish): void {
  clientCommand(program, "events").description(
    "follow the cluster's events, such as starts, failures and moves, or show past events",
  )
    .argument(
      "[ids...]",
      "workloads, APP or APP/SERVICE (default: the current project, or else the whole cluster)",
    )
    .option("-A, --all-apps", "show the events of the whole cluster, even in a project's directory")
    .addOption(
      parsed(
        "--since <time>",
        "start with past events since this time, or since a duration ago such as 7d",
        parsePointInTime,
      ),
    )
    .addOption(
      parsed("--until <time>", "stop at this time, or at a duration ago; 0s means now", parsePointInTime),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./events.ts")).events, { io, finish }));
}
