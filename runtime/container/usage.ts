import type { ContainerInfo, ContainerUsage } from "../engine.ts";
import { parseInterfaces } from "../kernel/interface_counters.ts";
import { nextTurn } from "../lib/async.ts";
import { CONTROL_TAP, DATA_TAP } from "../network/taps.ts";
import { CgroupMetrics, type CgroupMetricsOptions } from "./cgroup_metrics.ts";

/** Number of containers that are measured before yielding to the event loop. */
const BATCH = 16;

/**
 * Returns the resource usage of running containers by id. Omits containers that have exited. Uses synchronous
 * reads, because they are six times as fast as asynchronous ones.
 */
export async function measureContainers(
  containers: readonly Pick<ContainerInfo, "id" | "pid">[],
  options: CgroupMetricsOptions,
): Promise<Map<string, ContainerUsage>> {
  const measured = new Map<string, ContainerUsage>();
  const cgroups = new CgroupMetrics(options);
  for (const [index, { id, pid }] of containers.entries()) {
    if (index > 0 && index % BATCH === 0) await nextTurn();
    try {
      const clockUs = Math.round(performance.now() * 1000);
      // Unlike the cgroup files, this file is closed after each read. An open descriptor would keep the
      // container's network namespace alive.
      const network = parseNetwork(Deno.readTextFileSync(`/proc/${pid}/net/dev`));
      measured.set(id, { clockUs, ...cgroups.usage(id), ...network });
    } catch {
      // Skip a container that has exited, because the files with its usage counters no longer exist.
    }
  }
  return measured;
}

/** Sums the traffic of all interfaces in /proc/PID/net/dev except the loopback and the tap devices of a virtual machine. */
function parseNetwork(text: string): Pick<ContainerUsage, "networkInBytes" | "networkOutBytes"> {
  const usage = { networkInBytes: 0, networkOutBytes: 0 };
  for (const [name, { receivedBytes, sentBytes }] of parseInterfaces(text)) {
    if (["lo", DATA_TAP.name, CONTROL_TAP.name].includes(name)) continue;
    usage.networkInBytes += receivedBytes;
    usage.networkOutBytes += sentBytes;
  }
  return usage;
}
