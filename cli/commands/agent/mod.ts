/**
 * `hypercore agent`. options.ts declares its flags,
 * and config.ts converts them to the configuration of an agent.
 * agent.ts runs the agent as a process: signals, its log, and notifications for systemd.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { onlyFlag } from "../../options/settings.ts";
import { addAgentOptions } from "./options.ts";

/** Adds `hypercore agent`. Returns the command. */
export function addAgentCommand(program: Command, io: Io, finish: Finish): Command {
  const agent = program.command("agent");
  const readAgentOptions = addAgentOptions(agent);
  agent.alias("cluster")
    .description("run this node's agent")
    .argument("[address]", "address of a member to join")
    .addOption(onlyFlag(new Option("--stop-workloads", "stop what an earlier agent left running, and exit")))
    .addOption(onlyFlag(new Option("--release-folders", "remove the paths of covered folders, and exit")))
    .addOption(onlyFlag(new Option("--guard-folders", "keep jobs from seeing them empty (for systemd)")))
    .addOption(onlyFlag(new Option("--self-test", "check that this executable works here, and exit")))
    .enablePositionalOptions()
    .passThroughOptions(false)
    .action(async (address, flags) => {
      const { agent, guardFolders, releaseFolders, selfTest, stopWorkloads } = await import("./agent.ts");
      if (flags.selfTest) return finish(await selfTest(io));
      const options = readAgentOptions();
      if (flags.guardFolders) return finish(await guardFolders(options, io));
      if (flags.releaseFolders) return finish(await releaseFolders(options, io));
      finish(await (flags.stopWorkloads ? stopWorkloads(options, io) : agent(address, options, io)));
    });
  return agent;
}
