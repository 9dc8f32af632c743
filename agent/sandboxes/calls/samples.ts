import type { ContainerEngine, ContainerUsage } from "../../../runtime/engine.ts";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import type { Helper } from "../../../runtime/sandbox/helper.ts";
import type { Sandbox } from "../pools/sandboxes.ts";

/** The period over which the use of CPU is measured, in milliseconds. */
const PERIOD_MS = 200;
/** Time within which the sandbox's helper must tell the state of its disk, in milliseconds. */
const ANSWER_MS = 30_000;

/** What a sandbox uses at one moment. */
export interface Sample {
  atMs: number;
  usedMilliCpus: number;
  memoryBytes: number;
  cachedBytes: number;
  diskUsedBytes: number;
  diskTotalBytes: number;
}

/** Measures a sandbox that runs. Returns undefined if it ends meanwhile. Only its helper can see its disk. */
export async function sampleOf(
  { id, workload: { container } }: Sandbox,
  { engine, helper, signal }: {
    engine: Pick<ContainerEngine, "usage">;
    helper: Pick<Helper, "diskSpace">;
    signal: AbortSignal;
  },
): Promise<Sample | undefined> {
  const read = async (): Promise<ContainerUsage | undefined> =>
    container && (await engine.usage([container])).get(id);
  const [atMs, before] = [Date.now(), await read()];
  await sleep(PERIOD_MS, signal);
  const after = await read();
  if (before === undefined || after === undefined) return undefined;
  using scope = new AbortScope([signal], { timeoutMs: ANSWER_MS });
  const { usedBytes: diskUsedBytes, totalBytes: diskTotalBytes } = await helper.diskSpace(scope.signal);
  const usedMilliCpus = 1_000 * (after.cpuUs - before.cpuUs) / (after.clockUs - before.clockUs);
  const { memoryBytes, cachedBytes = 0 } = after;
  return { atMs, usedMilliCpus, memoryBytes, cachedBytes, diskUsedBytes, diskTotalBytes };
}
