/**
 * The commands for applications. This file declares their flags, and the other files in this directory
 * implement them. Start with up.ts, which shows the steps of `up` and `deploy`. The subdirectories are
 * layers, and each imports only from the layers below it:
 *
 * - lifecycle/: `stop`, `start`, `restart`, `kill`, `down` and `remove`.
 * - purge/: `remove --purge`, which deletes an application with its data and backups.
 * - docker_engine/: calls Docker, and blocks projects in it. A plain `up` does not load it.
 * - checkout/: the command `checkout`, which makes this node the home node of a project.
 * - steps/: the steps of `up`.
 * - journal/: rolls back a deployment that has stopped services, even if its command is killed.
 * - data/: seeds volumes, converts directories to managed directories, and waits for the first backup and the
 *   copies.
 * - images/: builds images.
 * - plan/: the plan to which the user agrees, and the offers of backups and HTTPS.
 * - mounts/: decides whether a host path becomes a bind mount, a managed directory or a copy.
 * - project/: reads the Compose files, and applies the flags of `up`.
 * - consent/: asks before a project gets files from outside its directory.
 * - rollout/: prints the progress of a rollout, which the agent performs.
 * - deployment/: the types and helpers that all layers share.
 *
 * Migration from and to Docker is in ../migration/, which only docker.ts loads.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { MAX_APP_REPLICAS } from "../../../agent/apps/core/limits.ts";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import {
  addClientOptions,
  addProjectOptions,
  argument,
  clientCommand,
  collected,
  grantOption,
  impliedOption,
  jsonOption,
  lazyAction,
  parsed,
  switchOption,
  verboseOption,
  workloadCommand,
} from "../../options/mod.ts";
import { parseAppBackup } from "../../parse/backup.ts";
import { parseImageRef, parseInteger, parseName, serviceNameOf } from "../../parse/values.ts";
import { mountDataOption } from "../../options/mount_data.ts";
import { progressOption } from "../../options/display.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseCopies } from "../../parse/mounts.ts";

/** Adds the command `up`. */
export function addUp(program: Command, io: Io, finish: Finish): void {
  deployCommand(program, "up").description(
    "start or update the services of a Compose file, like docker compose up -d",
  )
    .addOption(switchOption("--remove-orphans", "remove services that are no longer in the Compose files"))
    .addOption(
      onlyFlag(
        new Option("--no-recreate", "do not update services that already exist").conflicts("forceRecreate"),
      ),
    )
    .addOption(onlyFlag(collected("--scale <service=count>", "number of replicas of a service", parseScale)))
    .addOption(switchOption("--wait", "fail if any service has failed or is unhealthy"))
    .addOption(
      onlyFlag(
        parsed(
          "--wait-timeout <seconds>",
          "fail if the services are not ready after this many seconds",
          (text) => parseInteger(text, 0, 2 ** 31),
        ),
      ),
    )
    .addOption(impliedOption("--quiet-pull"))
    .addOption(switchOption("--quiet-build", "do not print progress"))
    .addOption(impliedOption("--no-color"))
    .action(async (services, options) => {
      const { runUp } = await import("./up.ts");
      finish(
        await runUp(
          services,
          { ...options, isUp: true },
          options.quietBuild ? { ...io, isQuiet: true } : io,
        ),
      );
    });
}

/** Adds the commands for applications. */
export function addAppCommands(program: Command, io: Io, finish: Finish): void {
  addUp(program, io, finish);
  deployCommand(program, "deploy").description(
    "like up, but also rebuild the images, and remove services that are no longer in the Compose files",
  )
    .addOption(impliedOption("--wait"))
    .addOption(impliedOption("--remove-orphans"))
    .action(lazyAction(async () => (await import("./up.ts")).runUp, { io, finish }));
  addImageCommands(program, io, finish);
  addConfigCommand(program, io, finish);
  clientCommand(program, "apps").alias("ls").addOption(impliedOption("-a, --all")).description(
    "list the applications (deployed Compose projects), or show the state of one",
  )
    .addArgument(argument("[app]", "name of an application", parseName))
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./apps.ts")).apps, { io, finish }));
  clientCommand(program, "checkout").description(
    "write a deployed application's Compose project to a directory on this machine",
  )
    .addArgument(argument("<app>", "name of an application", parseName))
    .argument(
      "[dir]",
      "where to write it; for root on a node, this becomes the application's project directory (default: a copy in ./APP)",
    )
    .action(lazyAction(async () => (await import("./checkout/mod.ts")).checkout, { io, finish }));
  clientCommand(program, "rollback").description("roll an application back to an earlier revision")
    .addArgument(argument("[app]", "application name (default: the current project)", parseName))
    .addArgument(
      argument(
        "[revision]",
        "revision number (default: the previous revision that worked)",
        (text) => parseInteger(text, 1, Number.MAX_SAFE_INTEGER),
      ),
    )
    .addOption(
      switchOption(
        "-y, --yes",
        "accept an earlier image on later data, weaker routes, and the revision's grants, without asking",
      ),
    )
    .addOption(mountDataOption())
    .addOption(verboseOption())
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./changes.ts")).rollback, { io, finish }));
  clientCommand(program, "scale").description("change the number of replicas of services")
    .argument("<services...>", "SERVICE=N in a project, or APP/SERVICE=N")
    .addOption(switchOption("-y, --yes", "let several replicas write to the same data, without asking"))
    .addOption(impliedOption("--no-deps"))
    .addOption(verboseOption())
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./changes.ts")).scale, { io, finish }));
  workloadCommand(program, "update").description(
    "replace the image of a service or workload, with a rolling update",
  )
    .addOption(parsed("--image <ref>", "the new image", parseImageRef).makeOptionMandatory())
    .addOption(
      switchOption(
        "-y, --yes",
        "give the service's privileges to an image that a token has loaded, without asking",
      ),
    )
    .addOption(
      grantOption("with earlier-image, start an earlier image on data that a later image has run on"),
    )
    .addOption(verboseOption())
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./changes.ts")).update, { io, finish }));
}

/** Adds a command with the flags that `up` and `deploy` share. */
function deployCommand(program: Command, name: "up" | "deploy") {
  return composeCommand(program, name)
    .argument("[services...]", "deploy only these services and their dependencies")
    .option("--no-deps", "do not deploy the dependencies of the named services")
    .addOption(switchOption("--force-recreate", "recreate the containers even if nothing has changed"))
    .addOption(impliedOption("-d, --detach"))
    .addOption(
      onlyFlag(
        new Option("--build", "rebuild images even if they already exist").hideHelp(name === "deploy"),
      ),
    )
    .option("--no-build", "do not build images")
    .addOption(
      onlyFlag(parsed(
        "--backup <every=…,stores=…,keep=…>",
        "turn on scheduled backups of the application's volumes, e.g. every=1h; they stay on until --backup off",
        parseAppBackup,
      )),
    )
    .addOption(
      onlyFlag(
        parsed(
          "--copies <count>",
          "keep 2 copies of each volume and a spare, or 3 copies; this stays on until --copies 1",
          parseCopies,
        ),
      ),
    )
    .addOption(
      onlyFlag(
        parsed(
          "--min-copies <count>",
          "copies that must have each write (default 2), with no spare; with 1, a node's failure can lose writes",
          parseCopies,
        ),
      ),
    )
    .addOption(
      onlyFlag(
        new Option("--pull [policy]", "when to pull images; overrides pull_policy in the Compose files")
          .choices(["always", "missing", "never"]).preset("always"),
      ),
    )
    .addOption(
      onlyFlag(
        new Option(
          "--from-docker",
          "migrate this project from Docker: stop it there, and take over its volumes and images",
        )
          .conflicts("pull"),
      ),
    )
    .addOption(
      onlyFlag(
        collected(
          "--with <project>",
          "with --from-docker: migrate this other Docker Compose project at the same time",
          String,
        ),
      ),
    )
    .addOption(
      switchOption(
        "--no-from-docker",
        "start with empty volumes, even though Docker has data for this project",
      ),
    )
    .addOption(
      switchOption(
        "--trust-tokens",
        'allow tokens with the role "operate" to manage services that have writable bind mounts',
      ),
    )
    .addOption(
      switchOption(
        "--no-trust-tokens",
        'undo --trust-tokens: services with writable bind mounts need the role "admin" again',
      ),
    )
    .addOption(
      switchOption(
        "--in-place",
        "bind-mount the project's files from where they are on this node (default for root on a node)",
      ),
    )
    .addOption(
      switchOption(
        "--no-in-place",
        "upload copies of the project's files instead of bind-mounting them; later deploys do the same",
      ),
    )
    .addOption(
      onlyFlag(
        collected(
          "--exclude-folder <path>",
          "do not mirror or back up this bind-mounted directory; later deploys remember this",
          String,
        ),
      ),
    )
    .addOption(
      onlyFlag(
        collected(
          "--include-folder <path>",
          "mirror and back up this bind-mounted directory, even if it is mounted read-only or was excluded",
          String,
        ),
      ),
    )
    .addOption(mountDataOption())
    .option("--dry-run", "show what would change, without changing anything")
    .addOption(
      onlyFlag(
        new Option(
          "--print-request",
          "print the API request for this deploy as JSON, for use with curl, without deploying",
        )
          .conflicts([
            "fromDocker",
            "with",
            "inPlace",
            "excludeFolder",
            "includeFolder",
            "mountData",
          ]),
      ),
    )
    .addOption(verboseOption())
    .addOption(jsonOption());
}

function parseScale(text: string): [string, number] {
  const [, service, count] = /^([\w.-]+)=(.*)$/.exec(text) ?? [];
  if (service === undefined) throw new Error("write SERVICE=COUNT, such as web=3");
  return [serviceNameOf(service), parseInteger(count, 0, MAX_APP_REPLICAS)];
}

function addImageCommands(program: Command, io: Io, finish: Finish): void {
  composeCommand(program, "pull").description(
    "download the newest images of services; the next up or deploy uses them",
  )
    .argument("[services...]", "services to pull (default: all)")
    .addOption(switchOption("--include-deps", "also pull the images of their dependencies"))
    .addOption(switchOption("--ignore-pull-failures", "succeed even if an image cannot be pulled"))
    .addOption(switchOption("-q, --quiet", "print only errors"))
    .addOption(impliedOption("--ignore-buildable"))
    .addOption(impliedOption("--no-parallel"))
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./pull.ts")).pull, { io, finish }));
  const build = composeCommand(program, "build").description(
    "build the images of services; the next up uses them",
  )
    .argument("[services...]", "services to build (default: all)")
    .addOption(
      onlyFlag(collected("--build-arg <K=V|K>", "set a build argument (ARG) of the Dockerfile", String)),
    )
    .option("--no-cache", "do not use cached layers from earlier builds")
    .addOption(switchOption("--pull", "pull newer versions of the base images"))
    .addOption(switchOption("--with-dependencies", "also build the images of their dependencies"))
    .addOption(switchOption("-q, --quiet", "print only errors"))
    .addOption(progressOption().hideHelp())
    .action(lazyAction(async () => (await import("./build.ts")).buildServices, { io, finish }));
  // Accepted for compatibility. Docker Compose ignores these flags too.
  for (const flag of ["--compress", "--force-rm", "--no-rm", "--parallel"]) {
    build.addOption(impliedOption(flag));
  }
}

function addConfigCommand(program: Command, io: Io, finish: Finish): void {
  addClientOptions(addProjectOptions(program.command("config")))
    .description("validate the Compose files, and print the merged result")
    .argument("[services...]", "only these services and their dependencies")
    .addOption(
      onlyFlag(
        new Option("--format <format>", "output format").choices(["yaml", "json"] as const).default(
          "yaml" as const,
        ),
      ),
    )
    .addOption(onlyFlag(new Option("-o, --output <file>", "write to this file instead of standard output")))
    .addOption(switchOption("-q, --quiet", "only validate the files, and print nothing"))
    .addOption(switchOption("--services", "list the services"))
    .addOption(switchOption("--images", "list the services' images"))
    .addOption(switchOption("--volumes", "list the services' named volumes"))
    .addOption(switchOption("--networks", "list the services' networks"))
    .addOption(switchOption("--profiles", "list all profiles"))
    .action(lazyAction(async () => (await import("./config.ts")).config, { io, finish }));
}

/** Adds a command that reads Compose files. */
function composeCommand(program: Command, name: string) {
  return addClientOptions(addProjectOptions(program.command(name)))
    .addOption(
      switchOption(
        "-y, --yes",
        "do not ask before granting access outside the project, such as host paths",
      ),
    )
    .addOption(grantOption());
}
