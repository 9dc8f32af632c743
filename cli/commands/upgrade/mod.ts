/**
 * `hypercore upgrade`. this_node.ts replaces the executable or the package (debian_package.ts) on this
 * machine. With `--all`, all_nodes.ts has each node do that: machines.ts logs in to the nodes,
 * node_session.ts runs the steps there, and release_files.ts chooses each node's file. rollout.ts goes from
 * node to node, and health.ts decides when the next may begin.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { type Finish, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { addClientOptions, addLocalOptions, collected, parsed } from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseSshDestination, parseSshUser } from "../../parse/ssh_destination.ts";
import { addLayoutOptions } from "../install/mod.ts";

/**
 * The flags that refer to other machines. They require `--all`, because otherwise this machine would be
 * upgraded by mistake.
 */
const CLUSTER_FLAGS = ["--api", "--context", "--ssh", "--ssh-user", "--ssh-key"];

/** Adds `upgrade`, and the hidden commands of `node` that `upgrade --all` runs on each node. */
export function addUpgradeCommands(program: Command, io: Io, finish: Finish): void {
  const command = program.command("upgrade").description(
    "upgrade Hypercore on this node or all nodes; rolls back if the new agent fails",
  );
  const layout = addLayoutOptions(command, io);
  const client = addClientOptions(command);
  addFileOptions(command)
    .addOption(onlyFlag(new Option("--all", "upgrade all nodes over ssh, one at a time").conflicts("root")))
    .addOption(
      onlyFlag(
        parsed(
          "--ssh-user <user>",
          "SSH user to log in as; must be root or be allowed to use sudo",
          parseSshUser,
        ),
      ),
    )
    .addOption(onlyFlag(new Option("-i, --ssh-key <file>", "SSH private key to log in with")))
    .addOption(
      onlyFlag(
        collected(
          "--ssh <machine>",
          "[user@]host[:port] of a node that ssh cannot reach at its cluster address",
          parseSshDestination,
        ),
      ),
    )
    .action(async (given) => {
      const options = { ...client.opts(), ...layout.opts(), ...given };
      if (options.all) return finish(await (await import("./all_nodes.ts")).upgradeAll(options, io));
      const misplaced = command.options.find((option) =>
        CLUSTER_FLAGS.includes(option.long!) && command.getOptionValueSource(option.attributeName()) === "cli"
      );
      if (misplaced !== undefined) {
        throw new UsageError(`${misplaced.long} needs --all; without that, only this machine is upgraded`);
      }
      finish(await (await import("./this_node.ts")).upgrade(options, io));
    });
  addSshCommands(program.commands.find((each) => each.name() === "node") as Command, io, finish);
}

/**
 * Adds the hidden commands that `upgrade --all` runs over ssh. Other versions call them, so their flags and
 * output may only be extended.
 */
function addSshCommands(node: Command, io: Io, finish: Finish): void {
  const describe = node.command("describe-installation", { hidden: true })
    .description(
      "print this node's identity and how Hypercore is installed on it; run over ssh by upgrade --all",
    );
  const described = addLayoutOptions(describe, io);
  addLocalOptions(describe).action(async (options) => {
    const { describeInstallation } = await import("./this_node.ts");
    finish(await describeInstallation({ ...options, ...described.opts() }, io));
  });
  const prepare = node.command("prepare-upgrade", { hidden: true })
    .description(
      "test a new version, and keep a copy of the installed version; run over ssh by upgrade --all",
    );
  const prepared = addLayoutOptions(prepare, io);
  addFileOptions(prepare).action(async (options) => {
    const { prepareUpgrade } = await import("./this_node.ts");
    finish(await prepareUpgrade({ ...options, ...prepared.opts() }, io));
  });
}

function addFileOptions(command: Command) {
  return command
    .addOption(
      onlyFlag(
        new Option(
          "--binary <path>",
          "the new executable or Debian package, or a directory with the files of a release",
        )
          .makeOptionMandatory(),
      ),
    )
    .addOption(
      onlyFlag(
        parsed(
          "--sha256 <hex>",
          "expected SHA-256 checksum of that file (default: read from the file SHA256SUMS next to it)",
          checksum,
        ),
      ),
    );
}

function checksum(text: string): string {
  if (!/^[0-9a-f]{64}$/i.test(text)) throw new Error("it must be 64 hexadecimal digits, as sha256sum prints");
  return text.toLowerCase();
}
