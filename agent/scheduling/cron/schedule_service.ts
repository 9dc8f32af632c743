import { create } from "@bufbuild/protobuf";
import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { CreateScheduleRequest, ScheduleService } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { CronTimes } from "./cron_times.ts";
import { MAX_SCHEDULES, type Schedule, type ScheduleRecords } from "./schedule_records.ts";
import { runRequest } from "./scheduler.ts";
import type { WorkloadSecrets } from "../../cluster/secrets/workload_secrets.ts";
import { invalid } from "../../spec/invalid.ts";
import { checkClientDigest, parseSpawn, type WorkloadSpec } from "../../spec/mod.ts";
import { requireClusterGrants } from "../../spec/grants.ts";
import { withListing } from "../../spec/labels.ts";
import { requireNoExpiryTime } from "../../spec/ttl.ts";
import { clientName, principalOf } from "../../rpc/principal.ts";

export interface ScheduleServiceOptions {
  schedules: Pick<ScheduleRecords, "all" | "add">;
  /**
   * Reserves a name for a new scheduled job, until the job's schedule is stored. Throws if the name is taken;
   * see `Uniqueness.lock`.
   */
  lockName: (name: string, id: string, signal: AbortSignal) => Promise<{ release(): Promise<void> }>;
  /** If the request has host privileges, pins it to the current digest of its image. */
  pinIfPrivileged: (request: VmSpawnRequest, signal: AbortSignal) => Promise<VmSpawnRequest>;
  /**
   * Throws if a run would be rejected, because its ports or volumes belong to an application or another workload.
   * Returns the volumes of others to which the runs may write.
   */
  checkSharing: (
    run: { request: VmSpawnRequest; spec: WorkloadSpec },
    options: { allowsSharedWrites: boolean; signal: AbortSignal },
  ) => Promise<string[]>;
  /** Returns the current time, in milliseconds since the epoch. */
  scheduleClock: () => number;
  workloadSecrets: Pick<WorkloadSecrets, "check">;
  newId: () => string;
}

export function scheduleService(options: ScheduleServiceOptions): ServiceImpl<typeof ScheduleService> {
  return { create: (request, context) => createSchedule(options, request, context) };
}

async function createSchedule(
  options: ScheduleServiceOptions,
  { cron, timeZone, allowsSharedWrites, request: given = create(VmSpawnRequestSchema) }:
    CreateScheduleRequest,
  context: HandlerContext,
): Promise<{ id: string; nextRunMs: bigint }> {
  const { schedules, lockName, pinIfPrivileged, checkSharing, scheduleClock, workloadSecrets, newId } =
    options;
  const times = new CronTimes(cron, timeZone || "UTC");
  const createdAtMs = scheduleClock();
  const nextMs = times.next(createdAtMs);
  if (nextMs === undefined) throw invalid("cron", cron, "it is never due");
  const request = create(VmSpawnRequestSchema, {
    ...withListing(requireNoExpiryTime(given), principalOf(context)),
    restart: given.restart || "no",
  });
  checkRequest(request);
  checkClientDigest(request);
  requireClusterGrants(request);
  const createdBy = clientName(context) ?? "";
  const schedule: Schedule = { id: newId(), times, createdAtMs, createdBy, request, sharedWrites: [] };
  const run = runRequest(schedule, nextMs);
  const spec = parseSpawn(run, { nodeName: request.node, reservedPorts: new Set() });
  await workloadSecrets.check(spec.secrets, context.signal);
  schedule.sharedWrites = await checkSharing(
    { request: run, spec },
    { allowsSharedWrites, signal: context.signal },
  );
  schedule.request = await pinIfPrivileged(request, context.signal);
  if (schedules.all().length >= MAX_SCHEDULES) {
    const reason = `the limit of ${MAX_SCHEDULES} schedules is reached; remove unused ones`;
    throw cannot("create the schedule", "exhausted", reason);
  }
  const lock = request.name === "" ? undefined : await lockName(request.name, schedule.id, context.signal);
  try {
    await schedules.add(schedule);
  } finally {
    await lock?.release();
  }
  return { id: schedule.id, nextRunMs: BigInt(nextMs) };
}

/** Throws `invalid` if a request has settings that a scheduled job cannot have, such as the restart policy `always`. */
function checkRequest({ restart, domains, ttlSeconds, dryRun, requestId, job }: VmSpawnRequest): void {
  if (restart === "always" || restart === "unless-stopped") {
    throw invalid("restart", restart, "a scheduled job must exit by itself");
  }
  if (domains.length > 0) throw invalid("domains", domains[0], "a schedule has a new workload for each run");
  if (ttlSeconds !== 0) {
    const reason = "it would remove failed runs before they are reported; " +
      'to limit the time of a run, begin its command with "timeout"';
    throw invalid("ttl_seconds", String(ttlSeconds), reason);
  }
  if (dryRun || requestId !== "" || job !== undefined) {
    throw invalid(
      "schedule",
      requestId,
      "it cannot be combined with a dry run, a request id or job settings",
    );
  }
}
