import { runningAgent } from "../../../agent/node/agent_lock.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { findTraces, hasContainers } from "../../../runtime/traces.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { AgentSettings } from "./agent_settings.ts";

/**
 * Removes what the stopped agent has left in the kernel and in `/run`, and prints each removal. While an agent or containers still
 * run, removes nothing and says so. With `dryRun` only prints; `stopsAgent` then says whether the real run would stop the agent
 * first. Returns whether anything was found. Throws {@linkcode CommandError}.
 */
export async function removeTraces(
  settings: AgentSettings,
  { io, dryRun = false, stopsAgent }: { io: Io; dryRun?: boolean; stopsAgent: boolean },
): Promise<boolean> {
  const pid = dryRun && stopsAgent ? undefined : runningAgent(settings.stateDir);
  if (pid !== undefined || await hasContainers(settings.containerdNamespace)) {
    const user = pid === undefined ? "workloads still run" : `an agent still runs (pid ${pid})`;
    await io.out(`${user}, so firewall rules, addresses and cgroups remain until the next boot\n`);
    return true;
  }
  const traces = await findTraces(settings);
  for (const { name, remove } of traces) {
    try {
      if (!dryRun) await remove();
    } catch (error) {
      throw new CommandError(`Cannot remove ${name}: ${reasonOf(error)}`, 1, { cause: error });
    }
    await io.out(`remove ${name}\n`);
  }
  return traces.length > 0;
}
