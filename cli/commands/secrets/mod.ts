/**
 * `hypercore secret`, for the secrets of workloads,
 * and `login` and `logout`, for the credentials with which all nodes pull images.
 * Values come from files, standard input or the terminal, never from arguments.
 */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption } from "../../options/mod.ts";

/** Adds the commands for secrets and registry credentials. */
export function addSecretCommands(program: Command, io: Io, finish: Finish): void {
  const secret = program.command("secret").description("manage the secrets of workloads");
  clientCommand(secret, "set").description("create a secret or replace its value, from standard input")
    .argument("<name>", "secret name")
    .option("--from-file <file>", "read the value from a file, exactly as it is")
    .addOption(jsonOption())
    .action(async (name, options) => {
      const { secretSet } = await import("./secret.ts");
      finish(await secretSet(name, options, io));
    });
  clientCommand(secret, "list").description("list the secrets and their users, without values")
    .addOption(jsonOption())
    .action(async (options) => {
      const { secretList } = await import("./secret.ts");
      finish(await secretList(options, io));
    });
  clientCommand(secret, "remove").description("remove a secret that nothing uses")
    .argument("<name>", "secret name")
    .addOption(jsonOption())
    .action(async (name, options) => {
      const { secretRemove } = await import("./secret.ts");
      finish(await secretRemove(name, options, io));
    });
  clientCommand(program, "login").description("store credentials with which all nodes pull from a registry")
    .argument("[registry]", "registry host (default: docker.io)")
    .option("-u, --username <name>", "user name; asked for on a terminal")
    .option("--password-stdin", "read the password or token from standard input")
    .option("--list", "list the registries with stored credentials")
    .addOption(jsonOption())
    .action(async (registry, options) => {
      const { login, loginList } = await import("./login.ts");
      finish(await (options.list ? loginList(options, io) : login(registry, options, io)));
    });
  clientCommand(program, "logout").description("remove the credentials for a registry")
    .argument("[registry]", "registry host (default: docker.io)")
    .addOption(jsonOption())
    .action(async (registry, options) => {
      const { logout } = await import("./login.ts");
      finish(await logout(registry, options, io));
    });
}
