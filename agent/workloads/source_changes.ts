import { isDeepStrictEqual } from "node:util";
import { cannot } from "../../runtime/lib/errors.ts";
import { asRunOn } from "../spec/home/home_paths.ts";
import { parseStored } from "../spec/mod.ts";
import { type SourceEdit, withSources } from "../spec/home/source_changes.ts";
import type { WorkloadContext } from "./context.ts";
import { requestLabels } from "./labels.ts";
import { allocationOf } from "./sleep/sleep_plan.ts";
import { checkMounts } from "./spawner.ts";
import type { Workload } from "./workload.ts";

/**
 * Changes the sources of a workload's mounts, effective from its next start. The container and its running
 * process are not affected. Throws `precondition` if this node would not admit the new mounts, or while the
 * workload is being created or moved. A dry run only performs these checks.
 */
export function changeSources(
  context: WorkloadContext,
  workload: Workload,
  { changes, isDryRun }: { changes: readonly SourceEdit[]; isDryRun?: boolean },
): Promise<void> {
  const { queue, ledger, options: { engine, node, labelCipher } } = context;
  const { id } = workload;
  return queue.run(id, async () => {
    const { record, hold } = workload;
    const request = withSources(record.request, changes);
    if (request === record.request || workload.phase === "stopping") return;
    if (!record.isComplete || (hold ?? record.takenFrom ?? record.givenTo) !== undefined) {
      throw cannot(`change the mounts of "${id}"`, "precondition", "it is being created or moved");
    }
    const { mounts } = parseStored(asRunOn(request, node.nodeName));
    const changed = mounts.filter(({ target }) => changes.some(({ mount }) => mount!.target === target));
    await checkMounts(context, { ...workload.spec, mounts: changed.filter(({ type }) => type === "bind") });
    if (isDryRun) return;
    // If only the copy for other nodes has changed, the container's mount stays as it is.
    const moved = changed.filter((mount) =>
      !workload.spec.mounts.some((old) => isDeepStrictEqual(old, mount))
    );
    await engine.changeSources(id, { mounts: moved, labels: requestLabels(request, labelCipher) });
    workload.changeSources(withSources(workload.record.request, changes), { mounts });
    if (record.outcome === undefined) ledger.adopt(id, allocationOf(workload));
  });
}
