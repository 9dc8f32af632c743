/**
 * The tree of all commands. Each subdirectory is a command group: its mod.ts declares names, arguments and
 * flags, and its other files implement the commands. An invocation loads the declarations of its
 * group (groups.ts) or of all groups, so these import little, and each action imports its code only when it runs.
 * Shell completion is generated from the tree (completion.ts), and calls `hypercore names` (names.ts).
 *
 * The groups are floors, and each imports only from the floors below it. The one exception is apps/docker.ts,
 * which loads the migration when it is needed.
 *
 * - monitoring/: `check`, `dashboard` and `events`.
 * - upgrade/: `upgrade`.
 * - node/: `node`, `move` and `gossip`.
 * - install/: `install` and `uninstall`.
 * - agent/: `agent`, which runs a node.
 * - backup/: `backup`, also offsite.
 * - workloads/: `spawn`, `run`, `ps`, `logs`, `exec`, `cp` and the other commands for single workloads.
 * - migration/: `up --from-docker` and `down --to-docker`.
 * - apps/: `up`, `down` and the other commands for applications.
 * - volumes/: `volume`.
 * - images/: `image`.
 * - policy/: `policy`.
 * - trust/: `proof`, `usage`, `beacon`, and the identities of nodes.
 * - webhook/: `webhook`.
 * - secrets/: `secret`, `login` and `logout`.
 * - settings/: `settings`.
 * - access/: `token`, `audit` and `certificates`.
 * - contexts/: `context`.
 */

import { Argument, type Command, Option } from "@commander-js/extra-typings";
import { addAccessCommands } from "./access/mod.ts";
import { addAgentCommand } from "./agent/mod.ts";
import { addAppCommands } from "./apps/mod.ts";
import { addMonitoringCommands } from "./monitoring/mod.ts";
import { addClusterCommands } from "./node/mod.ts";
import { addContextCommands } from "./contexts/mod.ts";
import { addImageCommands } from "./images/mod.ts";
import { addInstallCommands } from "./install/mod.ts";
import { addUpgradeCommands } from "./upgrade/mod.ts";
import type { Io } from "../io.ts";
import { addClientOptions, jsonOption, lazyAction, switchOption } from "../options/mod.ts";
import { onlyFlag } from "../options/settings.ts";
import { addPolicyCommands } from "./policy/mod.ts";
import { addExec } from "./workloads/everyday.ts";
import { addRun, addWorkloadCommands } from "./workloads/mod.ts";
import { addRunningWorkloadCommands } from "./workloads/running.ts";
import { exitCode, type Finish } from "../exit.ts";
import { addBackupCommands } from "./backup/mod.ts";
import { addSecretCommands } from "./secrets/mod.ts";
import { addSettingsCommands } from "./settings/mod.ts";
import { addTrustCommands } from "./trust/mod.ts";
import { versionInfo, versionText } from "../version.ts";
import { addVolumeCommands } from "./volumes/mod.ts";
import { addWebhookCommands } from "./webhook/mod.ts";
import { emptyProgram } from "./program.ts";
import { addLifecycleCommands, addStopCommand } from "./apps/lifecycle/mod.ts";
import { addSpellings } from "./spellings.ts";

/** Creates the command tree of `hypercore`. The code of each command is imported lazily. `finish` receives the exit code. */
export function buildProgram(io: Io, finish: Finish): Command {
  const program = emptyProgram();
  program
    .version(versionText(), "-V, --version", "print the version");

  const agent = addAgentCommand(program, io, finish);
  for (const parent of [program, agent]) {
    addWorkloadCommands(parent, io, finish);
    addStopCommand(parent, io, finish);
  }
  addLifecycleCommands(program, io, finish);
  addAppCommands(program, io, finish);
  addRunningWorkloadCommands(program, io, finish);
  addRun(program, io, finish);
  addExec(program, io, finish);
  addImageCommands(program, io, finish);
  addPolicyCommands(program, io, finish);
  addTrustCommands(program, io, finish);
  addAccessCommands(program, io, finish);
  addVolumeCommands(program, io, finish);
  addBackupCommands(program, io, finish);
  addSettingsCommands(program, io, finish);
  addWebhookCommands(program, io, finish);
  addSecretCommands(program, io, finish);
  addMonitoringCommands(program, io, finish);
  addClusterCommands(program, io, finish);
  addContextCommands(program, io, finish);
  addInstallCommands(program, io, finish);
  addUpgradeCommands(program, io, finish);

  program.command("version").description("print Hypercore's version, build and runtime")
    .addOption(jsonOption())
    .addOption(switchOption("--short", "print only the version number"))
    .addOption(onlyFlag(new Option("-f, --format <format>").choices(["pretty", "json"]).hideHelp()))
    .action(async ({ json, short, format }) => {
      const info = versionInfo();
      const whole = json || format === "json" ? JSON.stringify(info) : versionText(info);
      await io.out(`${short ? info.version : whole}\n`);
      finish(exitCode.ok);
    });
  program.command("completion").description("print a completion script for a shell")
    .addArgument(
      new Argument("<shell>", "the shell to print the script for").choices(["bash", "zsh", "fish"] as const),
    )
    .action(async (shell) => {
      const { completionScript } = await import("./completion.ts");
      await io.out(completionScript(program, shell));
      finish(exitCode.ok);
    });

  const names = program.command("names", { hidden: true }).description("print names for completion scripts");
  addClientOptions(names)
    .addArgument(
      new Argument("<kind>").choices(
        ["workloads", "nodes", "images", "apps", "services", "contexts"] as const,
      ),
    )
    .action(lazyAction(async () => (await import("./names.ts")).names, { io, finish }));

  addSpellings(program);
  return program;
}
