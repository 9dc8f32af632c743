/**
 * `hypercore settings`, which shows and changes cluster-wide settings without a restart. Each setting has the
 * same name and values as an agent flag. If a node's agent is given that flag, the flag takes precedence on
 * that node.
 */

import type { Command } from "@commander-js/extra-typings";
import { SETTING_NAMES } from "../../../agent/settings/definitions.ts";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction } from "../../options/mod.ts";

/** Adds the commands for the cluster's settings. */
export function addSettingsCommands(program: Command, io: Io, finish: Finish): void {
  const commands = () => import("./settings.ts");
  const names = SETTING_NAMES.join(", ");
  const settings = clientCommand(program, "settings").description(
    "list or change the settings that apply to all nodes",
  )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).settingsList, { io, finish }));
  clientCommand(settings, "set")
    .description(
      "change a setting on all nodes; by setting acme, you accept that certificate authority's terms",
    )
    .argument("<name>", names)
    .argument(
      "<value...>",
      "new values, written as for the flag of the same name in `agent --help`, or api and previews for e2b-hosts; they replace all earlier values",
    )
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
