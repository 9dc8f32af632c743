/**
 * `hypercore settings`, which shows and changes what holds on all nodes of the cluster, without a restart.
 * Each setting has the name and the values of a flag of the agent, which wins on its node.
 */

import type { Command } from "@commander-js/extra-typings";
import { SETTING_NAMES } from "../../../agent/settings/definitions.ts";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption } from "../../options/mod.ts";

/** Adds the commands for the cluster's settings. */
export function addSettingsCommands(program: Command, io: Io, finish: Finish): void {
  const commands = () => import("./settings.ts");
  const names = SETTING_NAMES.join(", ");
  const settings = clientCommand(program, "settings").description("list the settings that hold on all nodes")
    .addOption(jsonOption())
    .action(async (options) => finish(await (await commands()).settingsList(options, io)));
  clientCommand(settings, "set")
    .description("change a setting on all nodes; acme accepts the terms of that certificate authority")
    .argument("<name>", names)
    .argument("<value...>", "as for the agent's flag of that name; replaces all earlier values")
    .addOption(jsonOption())
    .action(async (name, values, options) =>
      finish(await (await commands()).settingsSet({ name, values }, options, io))
    );
  clientCommand(settings, "unset").description("remove a setting from all nodes")
    .argument("<name>", names)
    .addOption(jsonOption())
    .action(async (name, options) =>
      finish(await (await commands()).settingsSet({ name, values: [] }, options, io))
    );
}
