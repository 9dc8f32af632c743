import { MAX_BOOT_MS } from "../../../../agent/spec/limits.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { WorkloadService } from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { showProgress } from "../../../client/operations.ts";
import type { Io } from "../../../io.ts";
import type { ConsentOptions } from "../../../options/mod.ts";
import { stopTimeoutMs } from "./stop.ts";
import { findTargets, perform, type Selection, type TargetOptions, type Targets } from "./targets.ts";

/**
 * Runs `hypercore restart`. Containers keep their files and images, and the replicas of an application
 * restart one at a time. If root runs it on a node, symbolic links in bind mount sources are resolved again.
 */
export async function restart(
  given: readonly string[],
  options: TargetOptions & ConsentOptions,
  io: Io,
): Promise<number> {
  const targets = await findTargets(given, { verb: "restart", options, io });
  const { api } = targets;
  if (isRootOnNode({ options, io })) {
    const { relinkMounts } = await import("./relink.ts");
    for (const selection of [...targets.selections, ...await servicesOfReplicas(targets)]) {
      await relinkMounts({
        ...selection,
        options,
        action: `Cannot restart "${selection.application}"`,
        api,
        io,
      });
    }
  }
  const timeoutMs = stopTimeoutMs(options) + MAX_BOOT_MS;
  await using _progress = showMountProgress(targets);
  return await perform(targets, {
    done: "Restarted",
    onServices: ({ application, services: [service, ...furtherServices] }, call) =>
      api.client(AppService).restart({ application, service, furtherServices, graceMs: options.grace }, call),
    async onWorkload(id) {
      await api.client(WorkloadService).restart({ id, graceMs: options.grace }, { timeoutMs });
    },
  });
}

/** Shows the work on the targets' mirrored volumes for which a start may have to wait. */
function showMountProgress({ api, io, selections, ids }: Targets): AsyncDisposable {
  const application = [...selections.map((each) => each.application), ...ids.map((id) => id.split("/")[0])];
  return showProgress(api, { io, application, kinds: ["comparison", "catch-up"] });
}

/** Returns the service of each replica that was named individually on the command line. */
async function servicesOfReplicas({ ids, api }: Targets): Promise<Selection[]> {
  const selections: Selection[] = [];
  for (const id of ids) {
    const inspected = await api.client(WorkloadService).inspect({ id }).catch(() => undefined); // skip a workload that cannot be inspected; the restart itself reports the error later
    const replica = inspected?.workload?.sourceRequest?.replica;
    if (replica !== undefined) {
      selections.push({ application: replica.application, services: [replica.service] });
    }
  }
  return selections;
}

/** Runs `hypercore start`. Running services are left alone, and completed services are run again. */
export async function start(given: readonly string[], options: TargetOptions, io: Io): Promise<number> {
  const targets = await findTargets(given, { verb: "start", options, io });
  const { api } = targets;
  await using _progress = showMountProgress(targets);
  return await perform(targets, {
    done: "Started",
    onServices: (selection, call) => api.client(AppService).start({ ...selection, reruns: true }, call),
    async onWorkload(id) {
      await api.client(WorkloadService).resume({ id }, { timeoutMs: stopTimeoutMs(options) + MAX_BOOT_MS });
    },
  });
}
