/**
 * `install` and `uninstall`, which manage the agent as a systemd service on this machine.
 * layout.ts has the installed files, and plan.ts derives the steps from what exists, without side effects.
 * machine.ts inspects the machine and executes the steps. packages.ts gets what is missing, and vm.ts is `install --vm`.
 * client.ts installs only the client, for an ordinary user.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { parseJoin } from "../../../agent/cluster/members/join_address.ts";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { addLocalOptions, parsed, switchOption } from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { floatingAddressOption, ingressCommandOption } from "../agent/ingress_options.ts";
import { advertiseOption } from "../agent/options.ts";
import { DEFAULT_LAYOUT } from "./layout.ts";

/** Parses the value of `--join`: an address, or `@FILE` for a file that contains one. */
function joinAddress(given: string, io: Io): string {
  const text = given.startsWith("@") ? io.readTextFile(given.slice(1)) : given;
  parseJoin(text);
  return text.replace(/\s/g, "");
}

function absolutePath(text: string): string {
  if (!text.startsWith("/")) throw new Error(`"${text}" must be an absolute path`);
  return text;
}

/** Parses the value of `--prefix`. Expands `~`, which sh and zsh leave as it is in `make install PREFIX=~/.local`. */
function prefixPath(text: string, io: Io): string {
  const home = io.env("HOME");
  return absolutePath(home && /^~(\/|$)/.test(text) ? home + text.slice(1) : text);
}

/** Whether an ordinary user has chosen a prefix, and so means only the client. */
function isForClient({ prefix, root }: { prefix: string; root?: string }): boolean {
  return Deno.uid() !== 0 && !root && prefix !== DEFAULT_LAYOUT.prefix;
}

/** Adds the commands that install and remove the agent on this machine. */
export function addInstallCommands(program: Command, io: Io, finish: Finish): void {
  addLayoutOptions(program.command("install"), io).description(
    "install Hypercore on this machine as a systemd service, and start it",
  )
    .addOption(
      onlyFlag(
        parsed(
          "--join <address>",
          "join an existing cluster; `node join-token create` prints the value, which can also be given as @file",
          (text) => joinAddress(text, io),
        ),
      ),
    )
    .addOption(
      onlyFlag(
        parsed(
          "--data-dir <dir>",
          "directory for images, volumes and the node's other data, e.g. on a larger disk",
          absolutePath,
        ),
      ),
    )
    .addOption(onlyFlag(advertiseOption()))
    .addOption(onlyFlag(floatingAddressOption()))
    .addOption(onlyFlag(ingressCommandOption()))
    .addOption(switchOption("-y, --yes", "install missing packages without asking"))
    .addOption(switchOption("--vm", "also install or update the software that microVMs need"))
    .addOption(onlyFlag(new Option("--binary <file>", "executable to install (default: this one)")))
    .action(async (options) => {
      if (isForClient(options)) return finish(await (await import("./client.ts")).installClient(options, io));
      const { install } = await import("./install.ts");
      finish(await install(options, io));
    });
  const removal = program.command("uninstall").description(
    "remove Hypercore's systemd service and executable from this machine; its data is kept",
  );
  const layout = addLayoutOptions(removal, io);
  addLocalOptions(removal).option(
    "--force",
    "uninstall even if workloads are running or migrated projects are blocked in Docker; they keep running and stay blocked",
  )
    .action(async (options) => {
      if (isForClient(layout.opts())) {
        return finish(await (await import("./client.ts")).uninstallClient(layout.opts(), io));
      }
      const { uninstall } = await import("./install.ts");
      finish(await uninstall({ ...options, ...layout.opts() }, io));
    });
}

/** Adds `--dry-run`, and the flags that say where the agent is installed. */
export function addLayoutOptions(command: Command, io: Io) {
  return command
    .option("--dry-run", "show what would change, without changing anything")
    .addOption(
      onlyFlag(
        parsed(
          "--prefix <dir>",
          "installation prefix, which contains bin and share; without root, for the client alone",
          (text) => prefixPath(text, io),
        ).default(
          DEFAULT_LAYOUT.prefix,
        ),
      ),
    )
    .addOption(
      onlyFlag(
        parsed("--unit-dir <dir>", "directory of the systemd unit", absolutePath).default(
          DEFAULT_LAYOUT.unitDir,
        ),
      ),
    )
    .addOption(
      onlyFlag(new Option("--root <dir>", "install under this directory instead of /, to build packages")),
    );
}
