/**
 * `hypercore agent`. options.ts declares its flags,
 * and config.ts converts them to the configuration of an agent.
 * agent.ts runs the agent as a process: signals, its log, and notifications for systemd.
 * settings_file.ts finds the lines of the settings file that the agent has missed.
 */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { addAgentOptions } from "./options.ts";
import { switchOption } from "../../options/mod.ts";
import { settingNamesOf } from "../../options/settings.ts";

/** Adds `hypercore agent`. Returns the command. */
export function addAgentCommand(program: Command, io: Io, finish: Finish): Command {
  const agent = program.command("agent");
  const readAgentOptions = addAgentOptions(agent);
  agent.alias("cluster")
    .description("run the agent, Hypercore's daemon, in the foreground")
    .argument("[address]", "address of a node of the cluster to join")
    .addOption(
      switchOption("--stop-workloads", "stop the workloads that an earlier agent left running, and exit"),
    )
    .addOption(
      switchOption(
        "--release-folders",
        "remove the mounts of managed directories from this machine, and exit",
      ),
    )
    .addOption(
      switchOption(
        "--guard-folders",
        "make managed directories fail instead of looking empty while they are not mounted (run by systemd)",
      ),
    )
    .addOption(switchOption("--self-test", "check that this executable works on this machine, and exit"))
    .enablePositionalOptions()
    .passThroughOptions(false)
    .action(async (address, flags, command) => {
      const { agent, guardDirectories, releaseDirectories, removeSecretVariables, selfTest, stopWorkloads } =
        await import("./agent.ts");
      const isDaemon = !(flags.selfTest || flags.guardFolders || flags.releaseFolders || flags.stopWorkloads);
      if (isDaemon) {
        const given = command.options
          .filter((option) => command.getOptionValueSource(option.attributeName()) === "cli")
          .map((option) => option.name());
        const names = { known: settingNamesOf(command), given };
        return finish(await agent(address, { options: readAgentOptions(), flags: names, io }));
      }
      removeSecretVariables();
      if (flags.selfTest) return finish(await selfTest(io));
      const options = readAgentOptions();
      if (flags.guardFolders) return finish(await guardDirectories(options, io));
      if (flags.releaseFolders) return finish(await releaseDirectories(options, io));
      finish(await stopWorkloads(options, io));
    });
  return agent;
}
