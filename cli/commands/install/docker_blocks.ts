import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { formatLines, printable } from "../../output/mod.ts";
import { DockerEngine } from "../apps/docker_engine/engine.ts";
import { LABEL, unblockCommands } from "../apps/docker_engine/network_block.ts";

/**
 * Throws {@linkcode CommandError} if `uninstall` would leave migrated projects blocked from starting in
 * Docker, unless `--force` is given. Prints how to unblock them with Docker alone. Never unblocks a project
 * itself, because the cluster has newer data and its workloads may keep running.
 */
export async function checkDockerBlocks({ force }: { force?: true }, io: Io): Promise<void> {
  const advise = (state: string, application: string) =>
    io.err(formatLines([
      `warning: ${state}. Once it no longer runs in the cluster, these commands in its project directory start it in Docker, with the volumes and images as they were when it was migrated from Docker:`,
      ...unblockCommands(application).map((command) => `  ${command}`),
    ]));
  const blocked =
    await DockerEngine.find(io)?.labelValues(LABEL).catch(({ message }) =>
      advise(`Docker cannot tell whether a project is blocked in it (${message})`, "NAME")
    ) ?? [];
  if (blocked.length > 0 && !force) {
    throw new CommandError(
      `Cannot uninstall: Docker could no longer start ${
        printable(blocked.join(", "), Infinity)
      }; first run ` +
        '"hypercore down --to-docker" in each project directory, or add --force if Docker does not need their current data',
    );
  }
  for (const application of blocked) await advise(`${application} stays blocked in Docker`, application);
}
