/** Declares `events` and `node list`. They are separate from mod.ts, because cli/simple.ts contains only these. */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, parsed } from "../../options/mod.ts";
import { parsePointInTime } from "../../parse/duration.ts";

/** Adds the command `node` with its subcommand `list`. Returns that command. */
export function addNodeListing(program: Command, io: Io, finish: Finish): Command {
  const node = program.command("node").description("list, add, drain and remove the cluster's machines");
  addListCommand(node, "list", { io, finish });
  return node;
}

/** Adds the command that lists the nodes, under the given name. Returns that command. */
export function addListCommand(parent: Command, name: string, { io, finish }: { io: Io; finish: Finish }) {
  return clientCommand(parent, name).description("list the cluster's nodes")
    .addOption(jsonOption())
    .option("--status <status>", "only nodes with this status: alive, leaving, left or failed")
    .option("--detailed", "also show the nodes' tags")
    .action(async (options) => {
      const { members } = await import("./members.ts");
      finish(await members(options, io));
    });
}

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
    .action(async (ids, options) => {
      const { events } = await import("../monitoring/events.ts");
      finish(await events(ids, options, io));
    });
}
