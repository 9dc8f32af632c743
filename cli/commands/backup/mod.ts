/**
 * `hypercore backup` and its subcommands. The code that runs them is in apps/backups.ts and offsite/.
 * `backup NAME` is short for `backup create NAME`; ambiguity.ts rejects it if NAME is also a subcommand.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { type Finish, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { argument, clientCommand, jsonOption, parsed } from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseBackupTime } from "../../parse/backup.ts";
import { parsePlace } from "../../parse/place.ts";
import { parseName } from "../../parse/values.ts";
import { addOffsiteCommands } from "../offsite/mod.ts";

const load = () => import("../apps/backups.ts");

/** Adds the commands that back up and restore applications and the whole cluster. */
export function addBackupCommands(program: Command, io: Io, finish: Finish): void {
  const addCreateCommand = (parent: Command, name: string) =>
    appCommand(parent, name).description("back up all volumes of an application now, at one point in time")
      .action(async (app, options) => finish(await (await load()).backup(app, options, io)));
  const backup = addCreateCommand(program, "backup") as unknown as Command;
  addCreateCommand(backup, "create");
  addListCommand(backup, "list", { io, finish });
  // Version 0.4.0 has these commands at the top level.
  addListCommand(program, "backups", { io, finish });
  for (const parent of [backup, program]) {
    addRestoreCommands(parent, io, finish);
    addOffsiteCommands(parent, io, finish);
  }
}

function appCommand(parent: Command, name: string) {
  return clientCommand(parent, name)
    .addArgument(argument("[app]", "application name (default: the current project)", parseName))
    .addOption(jsonOption());
}

function addListCommand(parent: Command, name: string, { io, finish }: { io: Io; finish: Finish }): void {
  clientCommand(parent, name).description("list the restore points of an application, or files in one")
    .addArgument(argument(
      "[app]",
      "application name (default: the current project); SERVICE:/path or VOLUME:/path for files",
      (text) => parsePlace(text) ?? parseName(text),
    ))
    .addOption(onlyFlag(parsed("--at <time>", "files of the newest backup up to this time", parseBackupTime)))
    .addOption(onlyFlag(new Option("--offsite", "offsite backups (default: if the nodes have none)")))
    .addOption(jsonOption())
    .action(async (subject, options) => {
      if (typeof subject === "object") {
        const { listBackupFiles } = await import("../workloads/backup_files.ts");
        return finish(await listBackupFiles(subject, options, io));
      }
      if (options.at !== undefined) throw new UsageError("--at needs a path, such as web:/data");
      finish(await (await load()).backups(subject, options, io));
    });
}

function addRestoreCommands(parent: Command, io: Io, finish: Finish): void {
  appCommand(parent, "restore").description(
    "restore the volumes of an application from a backup; the replaced data is kept",
  )
    .addOption(
      onlyFlag(
        parsed("--at <time>", "the newest backup up to this time (default: the newest)", parseBackupTime),
      ),
    )
    .addOption(onlyFlag(new Option("--offsite", "take an offsite backup (default: if the nodes have none)")))
    .addOption(onlyFlag(new Option("-y, --yes", "do not ask about managed directories or unknown images")))
    .action(async (app, options) => finish(await (await load()).restore(app, options, io)));
  appCommand(parent, "acknowledge").description("dismiss the notice that an application was restored")
    .action(async (app, options) => finish(await (await load()).acknowledge(app, options, io)));
}
