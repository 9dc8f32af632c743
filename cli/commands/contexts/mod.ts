/**
 * `hypercore context`, which stores the addresses and credentials of clusters in a per-user file. These
 * commands call no agent. All other commands apply the selected context in cli/options/settings.ts.
 */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  apiCaOption,
  apiOption,
  apiPinOption,
  argument,
  jsonOption,
  lazyAction,
  tokenOption,
} from "../../options/mod.ts";
import { parseName } from "../../parse/values.ts";

/**
 * Adds the `context` commands, which store addresses and credentials of clusters, and select the cluster that other commands use.
 */
export function addContextCommands(program: Command, io: Io, finish: Finish): void {
  const context = program.command("context").description(
    "save the addresses of clusters, and choose which cluster commands connect to",
  );
  context.command("add").description(
    "save a cluster's API address and credentials under a name, as a context",
  )
    .addArgument(argument("<name>", "name for the cluster", parseName))
    .addOption(apiOption())
    .addOption(apiCaOption())
    .addOption(apiPinOption())
    .addOption(tokenOption())
    .action(lazyAction(async () => (await import("./context.ts")).contextAdd, { io, finish }));
  context.command("list").description("list the saved clusters (contexts); * marks the current one")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./context.ts")).contextList, { io, finish }));
  context.command("use").description(
    'connect later commands to this saved cluster; "local" is the agent on this machine',
  )
    .argument("<context>", "context name")
    .action(async (name) => {
      const { contextUse } = await import("./context.ts");
      finish(await contextUse(name, io));
    });
  context.command("remove").description(
    "delete a saved cluster address and its credentials from this machine",
  )
    .argument("<context>", "context name")
    .action(async (name) => {
      const { contextRemove } = await import("./context.ts");
      finish(await contextRemove(name, io));
    });
}
