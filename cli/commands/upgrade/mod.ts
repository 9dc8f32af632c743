/**
 * `upgrade`. this_node.ts replaces the executable or the package (debian_package.ts) of this machine. With `--all`, all_nodes.ts has each
 * node do that: machines.ts logs in to them, node_session.ts runs the steps there, and release_files.ts chooses their files. rollout.ts
 * goes from node to node, and health.ts decides when the next one may begin.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { type Finish, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { addClientOptions, addLocalOptions, collected, parsed } from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseSshDestination, parseSshUser } from "../../parse/ssh_destination.ts";
import { addLayoutOptions } from "../install/mod.ts";

/** The flags that name other machines. Without `--all`, this machine would be upgraded in their place. */
const CLUSTER_FLAGS = ["--api", "--context", "--ssh", "--ssh-user", "--ssh-key"];

/** Adds `upgrade`, and the hidden commands of `node` that `upgrade --all` runs on each node. */
export function addUpgradeCommands(program: Command, io: Io, finish: Finish): void {
  const command = program.command("upgrade").description(
    "upgrade this node or all nodes; returns to the old version if the agent fails",
  );
  const layout = addLayoutOptions(command);
  const client = addClientOptions(command);
  addFileOptions(command)
    .addOption(onlyFlag(new Option("--all", "upgrade all nodes over ssh, one at a time").conflicts("root")))
    .addOption(
      onlyFlag(parsed("--ssh-user <user>", "user to log in as; root, or one who may use sudo", parseSshUser)),
    )
    .addOption(onlyFlag(new Option("-i, --ssh-key <file>", "private key to log in with")))
    .addOption(
      onlyFlag(
        collected(
          "--ssh <machine>",
          "[user@]host[:port] of a node that ssh does not reach at its address in the cluster",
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
  addRemoteEnds(program.commands.find((each) => each.name() === "node") as Command, io, finish);
}

/** Other versions run these commands, so their flags and output may only gain parts. */
function addRemoteEnds(node: Command, io: Io, finish: Finish): void {
  const describe = node.command("describe-installation", { hidden: true })
    .description("print which node this is, and how it is installed");
  const described = addLayoutOptions(describe);
  addLocalOptions(describe).action(async (options) => {
    const { describeInstallation } = await import("./this_node.ts");
    finish(await describeInstallation({ ...options, ...described.opts() }, io));
  });
  const prepare = node.command("prepare-upgrade", { hidden: true })
    .description("try a new version, and save the installed one beside it");
  const prepared = addLayoutOptions(prepare);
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
          "the new executable or package, or a folder with the files of a release",
        )
          .makeOptionMandatory(),
      ),
    )
    .addOption(
      onlyFlag(parsed("--sha256 <hex>", "its checksum, instead of a file SHA256SUMS beside it", checksum)),
    );
}

function checksum(text: string): string {
  if (!/^[0-9a-f]{64}$/i.test(text)) throw new Error("it must be 64 hexadecimal digits, as sha256sum prints");
  return text.toLowerCase();
}
