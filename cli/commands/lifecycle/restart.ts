import { MAX_BOOT_MS } from "../../../agent/spec/limits.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { Io } from "../../io.ts";
import { stopTimeoutMs } from "./stop.ts";
import { findTargets, perform, type TargetOptions } from "./targets.ts";

/** Runs `hypercore restart`. Containers keep their files and images; the replicas of an application take turns. */
export async function restart(given: readonly string[], options: TargetOptions, io: Io): Promise<number> {
  const targets = await findTargets(given, { verb: "restart", options, io });
  const { api } = targets;
  const timeoutMs = stopTimeoutMs(options) + MAX_BOOT_MS;
  return await perform(targets, {
    onServices: ({ application, services: [service, ...furtherServices] }, call) =>
      api.client(AppService).restart({ application, service, furtherServices, graceMs: options.grace }, call),
    async onWorkload(id) {
      await api.client(WorkloadService).restart({ id, graceMs: options.grace }, { timeoutMs });
    },
  });
}

/** Runs `hypercore start`. Leaves alone what runs, and runs completed services again. */
export async function start(given: readonly string[], options: TargetOptions, io: Io): Promise<number> {
  const targets = await findTargets(given, { verb: "start", options, io });
  const { api } = targets;
  return await perform(targets, {
    onServices: (selection, call) => api.client(AppService).start({ ...selection, reruns: true }, call),
    async onWorkload(id) {
      await api.client(WorkloadService).resume({ id }, { timeoutMs: stopTimeoutMs(options) + MAX_BOOT_MS });
    },
  });
}
