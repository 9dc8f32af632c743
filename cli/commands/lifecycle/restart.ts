import { MAX_BOOT_MS } from "../../../agent/spec/limits.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { stopTimeoutMs } from "./stop.ts";
import { findTargets, perform, type TargetOptions } from "./targets.ts";
import { warnOfUnsentEdits } from "./unsent_edits.ts";

/** Runs `hypercore restart`: a rollout for applications and services, and a restart in place for workloads and single replicas. */
export async function restart(given: readonly string[], options: TargetOptions, io: Io): Promise<number> {
  const targets = await findTargets(given, { verb: "restart", options, io });
  const { api } = targets, timeoutMs = stopTimeoutMs(options) + MAX_BOOT_MS;
  if (options.grace !== undefined && targets.selections.length > 0) {
    throw new UsageError("--grace is only for single workloads");
  }
  const selections = targets.selections.flatMap((each) =>
    each.services.length === 0 ? each : each.services.map((service) => ({ ...each, services: [service] }))
  );
  const code = await perform({ ...targets, selections }, {
    onServices: ({ application, services: [service] }, call) =>
      api.client(AppService).restart({ application, service }, call),
    async onWorkload(id) {
      await api.client(WorkloadService).restart({ id, graceMs: options.grace }, { timeoutMs });
    },
  });
  await warnOfUnsentEdits(targets);
  return code;
}

/** Runs `hypercore start`. Leaves alone what runs. */
export async function start(given: readonly string[], options: TargetOptions, io: Io): Promise<number> {
  const targets = await findTargets(given, { verb: "start", options, io });
  const { api } = targets;
  const code = await perform(targets, {
    onServices: (selection, call) => api.client(AppService).start(selection, call),
    async onWorkload(id) {
      await api.client(WorkloadService).resume({ id }, { timeoutMs: stopTimeoutMs(options) + MAX_BOOT_MS });
    },
  });
  await warnOfUnsentEdits(targets);
  return code;
}
