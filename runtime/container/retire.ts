import { RuntimeError } from "../lib/errors.ts";
import { type EngineContext, findTask, isAlive } from "./context.ts";
import { endTask } from "./end_task.ts";
import { updateLabels } from "./labels.ts";
import { type EngineRecord, recordLabels } from "./record.ts";

/**
 * Releases the task, network and loop device of a container whose process has ended. Deleting the task also ends its shim
 * and completes its log. Record, snapshot and log are kept. Idempotent.
 */
export async function retireContainer(
  context: EngineContext,
  id: string,
  options: { record: EngineRecord; signal: AbortSignal },
): Promise<void> {
  const { record, signal } = options;
  const task = await findTask(context, id, signal);
  if (task !== undefined && isAlive(task)) {
    throw new RuntimeError("precondition", `Cannot retire container "${id}": it is running`);
  }
  await endTask(context, id, {
    stopSignal: record.stopSignal,
    graceMs: 0,
    beforeDelete: ({ pid }) => context.metrics.keepLast(id, pid),
    signal,
  });
  await context.network.detach(id);
  await context.ownDisks.release(id);
  await updateLabels(context, id, { labels: recordLabels({ address: "" }), signal });
}
