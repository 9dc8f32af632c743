/** Declares `node list`. It is separate from mod.ts, because cli/simple.ts contains only this command. */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction } from "../../options/mod.ts";

/** Adds the command `node` with its subcommand `list`. Returns that command. */
export function addNodeListing(program: Command, io: Io, finish: Finish): Command {
  const node = program.command("node").description("list, add, drain and remove the cluster's machines");
  clientCommand(node, "list").description("list the cluster's nodes")
    .addOption(jsonOption())
    .option("--status <status>", "only nodes with this status: alive, leaving, left or failed")
    .option("--detailed", "also show the nodes' tags")
    .action(lazyAction(async () => (await import("./members.ts")).members, { io, finish }));
  return node;
}
