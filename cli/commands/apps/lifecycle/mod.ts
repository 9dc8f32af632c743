/**
 * The commands that stop, start and remove applications, services and workloads. targets.ts determines which
 * of these each argument names, and runs the command on all of them. `stop` removes a standalone workload, as
 * the upstream Go program does, but only stops applications and services.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { type Finish, UsageError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import {
  clientCommand,
  collected,
  graceOption,
  grantOption,
  idOption,
  impliedOption,
  jsonOption,
  lazyAction,
  switchOption,
} from "../../../options/mod.ts";
import { onlyFlag } from "../../../options/settings.ts";

/** Adds `stop` to `parent`, which is the top level or, as in the upstream Go program, `cluster`. */
export function addStopCommand(parent: Command, io: Io, finish: Finish): void {
  targetCommand(parent, "stop").description(
    "stop services; a standalone workload (from spawn) is stopped and also removed",
  )
    .addOption(graceOption())
    .option("-v, --volumes", "also delete the anonymous volumes of a standalone workload")
    .action(lazyAction(async () => (await import("./stop.ts")).stop, { io, finish }));
}

/** Adds `start`, `restart` and the other lifecycle commands to the CLI. `stop` is added separately. */
export function addLifecycleCommands(program: Command, io: Io, finish: Finish): void {
  targetCommand(program, "start").description("start stopped services or workloads")
    .addOption(impliedOption("--wait"))
    .action(lazyAction(async () => (await import("./restart.ts")).start, { io, finish }));
  targetCommand(program, "restart").description(
    "restart services or workloads on their current nodes, one replica at a time",
  )
    .addOption(graceOption())
    .addOption(
      switchOption(
        "-y, --yes",
        "if a bind-mounted symbolic link now points elsewhere, mount the new target without asking",
      ),
    )
    .addOption(grantOption())
    .action(lazyAction(async () => (await import("./restart.ts")).restart, { io, finish }));
  targetCommand(program, "kill").description("force-stop services or workloads, or send them a signal")
    .addOption(onlyFlag(new Option("-s, --signal <signal>", "signal to send, e.g. HUP").default("KILL")))
    .action(lazyAction(async () => (await import("./kill.ts")).kill, { io, finish }));
  targetCommand(program, "down").description("stop and remove the project's services; their volumes are kept")
    .addOption(graceOption())
    .option(
      "-v, --volumes",
      "also delete the project's volumes and their data; the project's directories are kept",
    )
    .addOption(
      onlyFlag(
        new Option(
          "--rmi <images>",
          'also remove the project\'s images; "local" removes only images that the Compose file gives no name',
        ).choices(
          ["local", "all"] as const,
        ).conflicts("toDocker"),
      ),
    )
    .addOption(
      onlyFlag(
        new Option(
          "--to-docker",
          "migrate back to Docker: write the project's data to plain directories and Docker volumes",
        ).conflicts([
          "volumes",
          "json",
        ]),
      ),
    )
    .addOption(
      onlyFlag(
        collected(
          "--with <project>",
          "with --to-docker: migrate this other application or project directory at the same time",
          String,
        ),
      ),
    )
    .addOption(switchOption("-y, --yes", "with --to-docker: do not ask for confirmation"))
    .addOption(grantOption())
    .addOption(
      switchOption("--remove-orphans", "also remove services that are no longer in the Compose files"),
    )
    .action(async (ids, options) => {
      if (options.with !== undefined && !options.toDocker) {
        throw new UsageError("--with: it needs --to-docker");
      }
      const run = options.toDocker
        ? await (await import("../docker.ts")).loadToDocker()
        : options.rmi
        ? (await import("./down_images.ts")).downWithImages
        : (await import("./stop.ts")).down;
      finish(await run(ids, options, io));
    });
  targetCommand(program, "remove").addOption(graceOption()).description(
    "remove applications, stopped services, or workloads",
  )
    .addOption(
      switchOption(
        "-v, --volumes",
        "also delete the volumes; for a single service or workload, only its anonymous volumes",
      ),
    )
    .addOption(switchOption("-s, --stop", "stop and remove services that are still running"))
    .addOption(switchOption("-f, --force", "do not ask before services or data are removed"))
    .addOption(
      onlyFlag(
        new Option("--purge", "delete an application with all its data and backups").conflicts([
          "json",
          "id",
        ]),
      ),
    )
    .addOption(
      switchOption("--offsite", "with --purge: also delete the application's data from the offsite backups"),
    )
    .addOption(
      onlyFlag(
        new Option(
          "--scope <names>",
          "with --purge: delete a tenant, that is, this token scope with everything in it",
        ),
      ),
    )
    .addOption(switchOption("-y, --yes", "the same as --force"))
    .addOption(grantOption("with same-project, remove services that another project may have deployed"))
    .action(async (ids, { yes, ...given }) => {
      const options = { ...given, force: given.force ?? yes };
      const run = options.scope !== undefined
        ? (await import("../purge/scope.ts")).purgeScope
        : options.purge || options.offsite
        ? (await import("../purge/mod.ts")).purge
        : (await import("./rm.ts")).rm;
      finish(await run(ids, options, io));
    });
}

function targetCommand(parent: Command, name: string) {
  return clientCommand(parent, name)
    .argument("[ids...]", "services of the project, APP, APP/SERVICE, or workloads")
    .addOption(idOption())
    .addOption(jsonOption());
}
