/**
 * The commands for applications: `up`, `deploy`, `apps`, and their changes (changes.ts).
 * deploy.ts reads the Compose files, asks for consent, prepares images and volumes, and calls the agent.
 * The agent performs each rollout; rollout.ts only shows it.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { MAX_APP_REPLICAS } from "../../../agent/scheduling/apps/core/limits.ts";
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

/** Adds the commands for applications. */
export function addAppCommands(program: Command, io: Io, finish: Finish): void {
  deployCommand(program, "up").description(
    "start or update the services of a Compose file, like docker compose up -d",
  )
    .addOption(onlyFlag(new Option("--remove-orphans", "remove the services that the files lack")))
    .addOption(
      onlyFlag(new Option("--no-recreate", "do not update services that exist").conflicts("forceRecreate")),
    )
    .addOption(onlyFlag(collected("--scale <service=count>", "number of replicas of a service", parseScale)))
    .addOption(onlyFlag(new Option("--wait", "fail if any service has failed or is unhealthy")))
    .addOption(
      onlyFlag(
        parsed(
          "--wait-timeout <seconds>",
          "fail if the services are not ready by then",
          (text) => parseInteger(text, 0, 2 ** 31),
        ),
      ),
    )
    .addOption(impliedOption("--quiet-pull"))
    .addOption(switchOption("--quiet-build", "print no progress"))
    .addOption(impliedOption("--no-color"))
    .action(async (services, options) => {
      const { deploy } = await import("./deploy.ts");
      finish(
        await deploy(
          services,
          { ...options, isUp: true },
          options.quietBuild ? { ...io, isQuiet: true } : io,
        ),
      );
    });
  deployCommand(program, "deploy").description(
    "build the images, and make an application equal to its Compose files",
  )
    .addOption(impliedOption("--wait"))
    .addOption(impliedOption("--remove-orphans"))
    .action(async (services, options) => {
      const { deploy } = await import("./deploy.ts");
      finish(await deploy(services, options, io));
    });
  addImageCommands(program, io, finish);
  addConfigCommand(program, io, finish);
  clientCommand(program, "apps").alias("ls").addOption(impliedOption("-a, --all")).description(
    "list applications, or show the state and incidents of one",
  )
    .addArgument(argument("[app]", "name of an application", parseName))
    .addOption(jsonOption())
    .action(async (app, options) => {
      const { apps } = await import("./apps.ts");
      finish(await apps(app, options, io));
    });
  clientCommand(program, "checkout").description("bring an application's project into a folder")
    .addArgument(argument("<app>", "name of an application", parseName))
    .argument("[folder]", "as root on a node, its new home (default: a copy in ./APP)")
    .action(async (app, folder, options) => {
      const { checkout } = await import("./checkout/mod.ts");
      finish(await checkout(app, folder, options, io));
    });
  clientCommand(program, "rollback").description("return an application to an earlier revision")
    .addArgument(argument("[app]", "application name (default: the current project)", parseName))
    .addArgument(
      argument(
        "[revision]",
        "revision number (default: the previous revision)",
        (text) => parseInteger(text, 1, Number.MAX_SAFE_INTEGER),
      ),
    )
    .addOption(mountDataOption())
    .addOption(verboseOption())
    .addOption(jsonOption())
    .action(async (app, revision, options) => {
      const { rollback } = await import("./changes.ts");
      finish(await rollback(app, revision, options, io));
    });
  clientCommand(program, "scale").description("change the number of replicas of services")
    .argument("<services...>", "SERVICE=N in a project, or APP/SERVICE=N")
    .addOption(impliedOption("--no-deps"))
    .addOption(verboseOption())
    .addOption(jsonOption())
    .action(async (services, options) => {
      const { scale } = await import("./changes.ts");
      finish(await scale(services, options, io));
    });
  workloadCommand(program, "update").description(
    "change the image of a workload or service, by a rollout",
  )
    .addOption(parsed("--image <ref>", "the new image", parseImageRef).makeOptionMandatory())
    .addOption(verboseOption())
    .addOption(jsonOption())
    .action(async (id, options) => {
      const { update } = await import("./changes.ts");
      finish(await update(id ?? options.id, options, io));
    });
}

/** Adds a command with the flags that `up` and `deploy` share. */
function deployCommand(program: Command, name: "up" | "deploy") {
  return composeCommand(program, name)
    .argument("[services...]", "deploy only these services and their dependencies")
    .option("--no-deps", "do not deploy the dependencies of the named services")
    .addOption(onlyFlag(new Option("--force-recreate", "replace the replicas even if nothing has changed")))
    .addOption(impliedOption("-d, --detach"))
    .addOption(
      onlyFlag(new Option("--build", "also build the images that exist already").hideHelp(name === "deploy")),
    )
    .option("--no-build", "build no images")
    .addOption(
      onlyFlag(parsed(
        "--backup <every=…,stores=…,keep=…>",
        "back up its volumes from now on, e.g. every=1h; until --backup off",
        parseAppBackup,
      )),
    )
    .addOption(
      onlyFlag(
        parsed(
          "--copies <count>",
          "keep each volume on 2 or 3 nodes from now on; until --copies 1",
          parseCopies,
        ),
      ),
    )
    .addOption(
      onlyFlag(
        new Option("--pull [policy]", "ask the registries for newer images, whatever pull_policy says")
          .choices(["always", "missing", "never"]).preset("always"),
      ),
    )
    .addOption(
      onlyFlag(
        new Option("--from-docker", "stop this project in Docker, and take over its volumes and images")
          .conflicts("pull"),
      ),
    )
    .addOption(
      onlyFlag(collected("--with <project>", "move this project of Docker too; for --from-docker", String)),
    )
    .addOption(
      onlyFlag(new Option("--no-from-docker", "start without the data that Docker has of this project")),
    )
    .addOption(
      onlyFlag(new Option("--trust-tokens", "let the role operate use services that write to real paths")),
    )
    .addOption(onlyFlag(new Option("--no-trust-tokens", "leave those services to the role admin again")))
    .addOption(
      onlyFlag(new Option("--in-place", "mount the project's real paths (default for root on a node)")),
    )
    .addOption(
      onlyFlag(new Option("--no-in-place", "copy them instead, as from another machine; is remembered")),
    )
    .addOption(
      onlyFlag(
        collected(
          "--exclude-folder <path>",
          "leave this folder on its node from now on, without copies and backups",
          String,
        ),
      ),
    )
    .addOption(
      onlyFlag(
        collected("--include-folder <path>", "cover a folder that is only read, or was excluded", String),
      ),
    )
    .addOption(mountDataOption())
    .option("--dry-run", "print the changes, and change nothing")
    .addOption(
      onlyFlag(new Option("--print-request", "print the JSON that deploys it with curl, and change nothing")
        .conflicts([
          "fromDocker",
          "with",
          "inPlace",
          "excludeFolder",
          "includeFolder",
          "mountData",
        ])),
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
  composeCommand(program, "pull").description("download the newest images of services, for the next deploy")
    .argument("[services...]", "services to pull (default: all)")
    .addOption(switchOption("--include-deps", "also pull the images of their dependencies"))
    .addOption(switchOption("--ignore-pull-failures", "succeed even if an image cannot be pulled"))
    .addOption(switchOption("-q, --quiet", "print only errors"))
    .addOption(impliedOption("--ignore-buildable"))
    .addOption(impliedOption("--no-parallel"))
    .addOption(jsonOption())
    .action(async (services, options) => {
      const { pull } = await import("./pull.ts");
      finish(await pull(services, options, io));
    });
  const build = composeCommand(program, "build").description("build the images of services, for the next up")
    .argument("[services...]", "services to build (default: all)")
    .addOption(onlyFlag(collected("--build-arg <K=V|K>", "variable of the Dockerfile", String)))
    .option("--no-cache", "use no layers of earlier builds")
    .addOption(switchOption("--pull", "ask the registries for newer base images"))
    .addOption(switchOption("--with-dependencies", "also build the images of their dependencies"))
    .addOption(switchOption("-q, --quiet", "print only errors"))
    .addOption(progressOption().hideHelp())
    .action(async (services, options) => {
      const { buildServices } = await import("./build.ts");
      finish(await buildServices(services, options, io));
    });
  // Compose ignores these too.
  for (const flag of ["--compress", "--force-rm", "--no-rm", "--parallel"]) {
    build.addOption(impliedOption(flag));
  }
}

function addConfigCommand(program: Command, io: Io, finish: Finish): void {
  addClientOptions(addProjectOptions(program.command("config")))
    .description("check the Compose files, and print them as one")
    .argument("[services...]", "only these services and their dependencies")
    .addOption(
      onlyFlag(
        new Option("--format <format>", "syntax").choices(["yaml", "json"] as const).default("yaml" as const),
      ),
    )
    .addOption(onlyFlag(new Option("-o, --output <file>", "write to this file")))
    .addOption(switchOption("-q, --quiet", "only check"))
    .addOption(switchOption("--services", "list the services"))
    .addOption(switchOption("--images", "list their images"))
    .addOption(switchOption("--volumes", "list their named volumes"))
    .addOption(switchOption("--networks", "list their networks"))
    .addOption(switchOption("--profiles", "list all profiles"))
    .action(async (services, options) => {
      const { config } = await import("./config.ts");
      finish(await config(services, options, io));
    });
}

/** Adds a command that reads Compose files. */
function composeCommand(program: Command, name: string) {
  return addClientOptions(addProjectOptions(program.command(name)))
    .addOption(
      onlyFlag(new Option("-y, --yes", "allow access outside the project or the application without asking")),
    )
    .addOption(grantOption());
}
