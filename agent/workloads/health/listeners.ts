import { AbortScope } from "../../../runtime/lib/async.ts";
import type { WorkloadContext } from "../context.ts";

/** Timeout for reading the sockets of workloads, in milliseconds. Another node waits 5 seconds for the result. */
const TIMEOUT_MS = 4_000;

/**
 * Returns those of the given workloads that are running and listen on a socket, other than on loopback. Ignores
 * unknown ids. Marks them, so that their lease does not stop a server that a move or an update keeps running.
 */
export async function findListeners(context: WorkloadContext, ids: readonly string[]): Promise<string[]> {
  const { workloads, closing, options: { engine } } = context;
  using scope = new AbortScope([closing.signal], { timeoutMs: TIMEOUT_MS });
  const found = await Promise.all(ids.map(async (id) => {
    const workload = workloads.get(id);
    if (workload?.phase !== "running") return [];
    if (!await engine.isListening(workload.container!, { signal: scope.signal })) return [];
    workload.hasListened = true;
    return id;
  }));
  return found.flat();
}
