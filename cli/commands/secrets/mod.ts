/**
 * `hypercore secret`, for the secrets of workloads,
 * and `login` and `logout`, for the credentials with which all nodes pull images.
 * Values come from files, standard input or the terminal, never from arguments.
 */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction } from "../../options/mod.ts";

/** Adds the commands for secrets and registry credentials. */
export function addSecretCommands(program: Command, io: Io, finish: Finish): void {
  const secret = program.command("secret").description(
    "manage secrets, such as passwords, that workloads get as files or environment variables",
  );
  clientCommand(secret, "set").description(
    "create or replace a secret, reading its value from standard input",
  )
    .argument("<name>", "secret name")
    .option("--from-file <file>", "read the value from this file, keeping any trailing newline")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./secret.ts")).secretSet, { io, finish }));
  clientCommand(secret, "list").description(
    "list the secrets and the workloads that use them, without their values",
  )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./secret.ts")).secretList, { io, finish }));
  clientCommand(secret, "remove").description("remove a secret that no workload uses")
    .argument("<name>", "secret name")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./secret.ts")).secretRemove, { io, finish }));
  clientCommand(program, "login").description(
    "log in to an image registry; all nodes then pull with these credentials",
  )
    .argument("[registry]", "registry host (default: docker.io)")
    .option("-u, --username <name>", "user name at the registry (default: prompt for it)")
    .option("--password-stdin", "read the password or token from standard input")
    .option("--list", "list the registries with stored credentials")
    .addOption(jsonOption())
    .action(async (registry, options) => {
      const { login, loginList } = await import("./login.ts");
      finish(await (options.list ? loginList(options, io) : login(registry, options, io)));
    });
  clientCommand(program, "logout").description("remove an image registry's credentials from all nodes")
    .argument("[registry]", "registry host (default: docker.io)")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./login.ts")).logout, { io, finish }));
}
