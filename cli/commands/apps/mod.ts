/**
 * The commands for applications: `deploy`, `apps`, their changes (changes.ts) and their backups.
 * deploy.ts reads the Compose files, asks for consent, prepares images and volumes, and calls the agent.
 * The agent performs each rollout; rollout.ts only shows it.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  argument,
  clientCommand,
  collected,
  jsonOption,
  parsed,
  workloadCommand,
} from "../../options/mod.ts";
import { parseAppBackup, parseTime } from "../../parse/backup.ts";
import {
  parseImageRef,
  parseInteger,
  parseName,
  parseServiceScale,
  type ServiceScale,
} from "../../parse/values.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseCopies } from "../../parse/mounts.ts";

const text = (text: string) => text;

/** Adds the commands for applications. */
export function addAppCommands(program: Command, io: Io, finish: Finish): void {
  clientCommand(program, "deploy").description("create or update an application from its Compose file")
    // Not set by HYPERCORE_ variables, because Compose defines its own for these options, such as COMPOSE_FILE.
    .addOption(onlyFlag(collected("-f, --file <file>", "Compose file (default: compose.yaml)", text)))
    .addOption(
      onlyFlag(new Option("-p, --project-name <name>", "name of the application (default: its folder's)")),
    )
    .addOption(onlyFlag(collected("--profile <name>", "also the services with this profile", text)))
    .addOption(
      onlyFlag(collected("--env-file <file>", "variables of the Compose file (default: .env)", text)),
    )
    .addOption(
      onlyFlag(parsed(
        "--backup <every=…,stores=…,keep=…,restore-after=…>",
        "back up its volumes from now on, e.g. every=1h; until --backup off",
        parseAppBackup,
      )),
    )
    .addOption(
      onlyFlag(parsed("--copies <count>", "nodes that have each write to its volumes, 1 to 3", parseCopies)),
    )
    .option("--dry-run", "print the changes, and change nothing")
    .addOption(
      onlyFlag(new Option("-y, --yes", "allow what it reaches outside the project or the application")),
    )
    .addOption(jsonOption())
    .action(async (options) => {
      const { deploy } = await import("./deploy.ts");
      finish(await deploy(options, io));
    });
  clientCommand(program, "apps").description("list applications, or show the services and revisions of one")
    .addArgument(argument("[app]", "name of an application", parseName))
    .addOption(jsonOption())
    .action(async (app, options) => {
      const { apps } = await import("./apps.ts");
      finish(await apps(app, options, io));
    });
  clientCommand(program, "rollback").description("return an application to an earlier revision")
    .addArgument(argument("<app>", "its name", parseName))
    .addArgument(
      argument(
        "[revision]",
        "number; the one before the current one without it",
        (text) => parseInteger(text, 1, Number.MAX_SAFE_INTEGER),
      ),
    )
    .addOption(jsonOption())
    .action(async (app, revision, options) => {
      const { rollback } = await import("./changes.ts");
      finish(await rollback(app, revision, options, io));
    });
  clientCommand(program, "scale").description("change the number of replicas of services")
    .addArgument(
      argument("<services...>", "APP/SERVICE=N", (text, previous: ServiceScale[] | undefined) => [
        ...(previous ?? []),
        parseServiceScale(text),
      ]),
    )
    .addOption(jsonOption())
    .action(async (services, options) => {
      const { scale } = await import("./changes.ts");
      finish(await scale(services, options, io));
    });
  workloadCommand(program, "update").description(
    "change the image of a workload or service, by a rollout",
  )
    .addOption(parsed("--image <ref>", "the new image", parseImageRef).makeOptionMandatory())
    .addOption(jsonOption())
    .action(async (id, options) => {
      const { update } = await import("./changes.ts");
      finish(await update(id ?? options.id, options, io));
    });
  clientCommand(program, "remove").description("stop an application and remove it; its volumes stay")
    .addArgument(argument("<app>", "its name", parseName))
    .option("--volumes", "also delete its volumes and their data, except the project's folders")
    .addOption(jsonOption())
    .action(async (app, options) => {
      const { remove } = await import("./changes.ts");
      finish(await remove(app, options, io));
    });
  addBackupCommands(program, io, finish);
}

function addBackupCommands(program: Command, io: Io, finish: Finish): void {
  const command = (name: string, description: string) =>
    clientCommand(program, name).description(description)
      .addArgument(argument("<app>", "its name", parseName))
      .addOption(jsonOption());
  const load = () => import("./backups.ts");
  command("backup", "back up all volumes of an application now, as of one moment")
    .action(async (app, options) => finish(await (await load()).backup(app, options, io)));
  command("backups", "list the moments to which an application can be restored")
    .action(async (app, options) => finish(await (await load()).backups(app, options, io)));
  command("restore", "put the volumes of an application back to a backup; the replaced data is kept")
    .addOption(
      onlyFlag(parsed("--at <time>", "the newest backup up to this time (default: the newest)", parseTime)),
    )
    .action(async (app, options) => finish(await (await load()).restore(app, options, io)));
  command("acknowledge", "end the announcement that an application was restored")
    .action(async (app, options) => finish(await (await load()).acknowledge(app, options, io)));
}
