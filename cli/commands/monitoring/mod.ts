/**
 * The commands that watch the cluster: `check` (with safe_to_reboot.ts), `events`, and `dashboard`, which also
 * serves the dashboard of a remote agent on this machine.
 */

import type { Command } from "@commander-js/extra-typings";
import { type Finish, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction, parsed, switchOption } from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseDuration } from "../../parse/duration.ts";
import { addEvents } from "./declare_events.ts";

/** Adds the commands `check`, `dashboard` and `events`. */
export function addMonitoringCommands(program: Command, io: Io, finish: Finish): void {
  clientCommand(program, "check").description(
    "show whether everything is running and backed up, and what needs attention",
  )
    .argument("[app]", "only this application, or the workload with this name")
    .option("--all", "also show notes and forecasts that need no action")
    .addOption(switchOption("--safe-to-reboot", "wait until any one node can reboot without harm"))
    .addOption(onlyFlag(parsed(
      "--timeout <duration>",
      "how long --safe-to-reboot waits (default: 30m)",
      (text) => parseDuration(text, { minMs: 0, maxMs: 7 * 86_400_000 }),
    )))
    .addOption(jsonOption())
    .action(async (app, options) => {
      if (options.safeToReboot) {
        if (app !== undefined) {
          throw new UsageError("--safe-to-reboot checks the whole cluster, so leave out the name");
        }
        const { waitUntilSafeToReboot } = await import("./safe_to_reboot.ts");
        return finish(await waitUntilSafeToReboot(options, io));
      }
      if (options.timeout !== undefined) throw new UsageError("--timeout needs --safe-to-reboot");
      const { check } = await import("./check.ts");
      finish(await check(app, options, io));
    });
  clientCommand(program, "dashboard").description("print a one-time login link for the dashboard")
    .action(lazyAction(async () => (await import("./dashboard.ts")).dashboard, { io, finish }));
  addEvents(program, io, finish);
}
