import type { ContainerEngine } from "../../runtime/engine.ts";
import { cannot, reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { STATE_REASONS } from "../spec/state_reasons.ts";
import { stopInOrder } from "./boot_order.ts";
import type { WorkloadContext } from "./context.ts";
import { decodeLabels, WITHOUT_LABELS } from "./labels.ts";
import { parseStored } from "../spec/mod.ts";
import { isExposed } from "./routes.ts";
import type { Workload } from "./workload.ts";

/**
 * Stops the processes of all workloads because the machine is shutting down. Dependents stop first, each with
 * its own stop signal and grace period. The exits are not recorded, so the next agent treats the workloads as
 * after a power failure. Logs errors instead of throwing them.
 */
export async function shutDown(context: WorkloadContext): Promise<void> {
  const { workloads, options: { log, later } } = context;
  context.isShuttingDown = true;
  const all = [...workloads.values()];
  for (const { id, abort } of all) {
    abort.abort(cannot(`start workload "${id}"`, "unavailable", "its node is shutting down"));
  }
  await stopInOrder(all, {
    // A shutdown cannot wait until the applications are known. Without them, all workloads stop at once.
    dependenciesOf: later.apps?.dependenciesOf ?? (() => []),
    stop: (workload) => logged(workload.id, log, () => endProcess(context, workload)),
  });
}

async function endProcess(context: WorkloadContext, workload: Workload): Promise<void> {
  const { id, spec } = workload;
  const { queue, workloads, closing, options: { engine } } = context;
  await queue.run(id, async () => {
    const { isComplete, outcome } = workload.record;
    // Skip a workload that is gone or has ended. Also skip one whose spawn is incomplete: the shutdown has
    // aborted that spawn, which then rolls itself back.
    if (workloads.get(id) !== workload || !isComplete || outcome !== undefined) return;
    if (workload.phase === "stopped") return;
    // A grace period would let a paused sandbox run.
    if (workload.phase === "paused") return await engine.end(id, { graceMs: 0, signal: closing.signal });
    const graceMs = spec.stopGraceMs;
    if (workload.phase !== "stopping") {
      const address = isExposed(spec) ? workload.routable.address : undefined;
      workload.setTimer(undefined);
      workload.enter("backing-off", STATE_REASONS["node-shutting-down"], "node-shutting-down");
      await context.drain(workload, { address, withinMs: graceMs });
    }
    await engine.end(id, { graceMs, signal: closing.signal });
  });
}

/**
 * Stops all workloads for a shutdown of the machine while the agent is not running. Unlike {@linkcode
 * shutDown}, this ignores the order of their dependencies, which only the agent's records contain.
 */
export async function shutDownUnattended(engine: ContainerEngine, log: Log): Promise<void> {
  await Promise.all((await engine.list()).map(async ({ id, labels, status }) => {
    const record = decodeLabels(labels, WITHOUT_LABELS);
    if (record === undefined || record instanceof Error || status === "no-task") return;
    const graceMs = () => record.pause === "paused" ? 0 : parseStored(record.request).stopGraceMs;
    await logged(id, log, () => engine.end(id, { graceMs: graceMs() }));
  }));
}

async function logged(id: string, log: Log, end: () => Promise<void>): Promise<void> {
  try {
    await end();
    log.info("workload stopped for the shutdown", { id });
  } catch (error) {
    log.error("cannot stop a workload for the shutdown", { id, error: reasonOf(error) });
  }
}
