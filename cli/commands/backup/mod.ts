/**
 * `hypercore backup` and its subcommands. The code that runs them is in backups.ts and offsite/.
 * `backup NAME` is short for `backup create NAME`; ambiguity.ts rejects it if NAME is also a subcommand.
 */

import { type Command } from "@commander-js/extra-typings";
import { type Finish, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { argument, clientCommand, jsonOption, lazyAction, parsed, switchOption } from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseBackupTime } from "../../parse/backup_time.ts";
import { parsePlace } from "../../parse/place.ts";
import { parseName } from "../../parse/values.ts";
import { addOffsiteCommands } from "./offsite/mod.ts";

const load = () => import("./backups.ts");

/** Adds the commands that back up and restore applications and the whole cluster. */
export function addBackupCommands(program: Command, io: Io, finish: Finish): void {
  const addCreateCommand = (parent: Command, name: string) =>
    appCommand(parent, name).description("back up all of an application's volumes now, as one restore point")
      .action(lazyAction(async () => (await load()).backup, { io, finish }));
  const backup = addCreateCommand(program, "backup") as unknown as Command;
  addCreateCommand(backup, "create");
  addListCommand(backup, io, finish);
  addRestoreCommands(backup, io, finish);
  addOffsiteCommands(backup, io, finish);
}

function appCommand(parent: Command, name: string) {
  return clientCommand(parent, name)
    .addArgument(argument("[app]", "application name (default: the current project)", parseName))
    .addOption(jsonOption());
}

function addListCommand(parent: Command, io: Io, finish: Finish): void {
  clientCommand(parent, "list").description("list an application's backups, or the files in a backup")
    .addArgument(argument(
      "[app]",
      "application name (default: the current project); or ./path or SERVICE:/path to list files",
      (text) => parsePlace(text) !== undefined || /^\.|\//.test(text) ? { source: text } : parseName(text),
    ))
    .addOption(
      onlyFlag(parsed("--at <time>", "list files as of this time, such as 2h or yesterday", parseBackupTime)),
    )
    .addOption(
      switchOption("--offsite", "list the offsite backups (default if the nodes have no backups)"),
    )
    .addOption(jsonOption())
    .action(async (subject, options) => {
      if (typeof subject === "object") {
        const { listBackupFiles } = await import("../workloads/backup_files.ts");
        return finish(await listBackupFiles(subject.source, options, io));
      }
      if (options.at !== undefined) throw new UsageError("--at needs a path, such as ./data or web:/data");
      finish(await (await load()).backups(subject, options, io));
    });
}

function addRestoreCommands(parent: Command, io: Io, finish: Finish): void {
  appCommand(parent, "restore").description(
    "restore an application's volumes from a backup; the current data is set aside, not deleted",
  )
    .addOption(
      onlyFlag(
        parsed(
          "--at <time>",
          "restore as of this time, such as 2h or yesterday (default: latest)",
          parseBackupTime,
        ),
      ),
    )
    .addOption(
      onlyFlag(
        parsed(
          "--from <application>",
          "copy the mounted data of another application's backup, such as production's",
          parseName,
        ),
      ),
    )
    .addOption(
      switchOption("--offsite", "restore from an offsite backup (default if the nodes have no backups)"),
    )
    .addOption(
      switchOption(
        "-y, --yes",
        "do not ask before replacing a managed directory, copying with --from, restoring unknown images, or lowering min_copies",
      ),
    )
    .action(lazyAction(async () => (await load()).restore, { io, finish }));
  appCommand(parent, "acknowledge").description("dismiss the notice that an application was restored")
    .action(lazyAction(async () => (await load()).acknowledge, { io, finish }));
}
