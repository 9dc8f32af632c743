import { create } from "@bufbuild/protobuf";
import {
  NodeSchema,
  type NodesStateResponse,
  NodesStateResponseSchema,
  NodeStateResponseSchema,
  ScheduleStateSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { redactRequest } from "../../spec/redaction.ts";
import type { Schedule, ScheduleRecords } from "./schedule_records.ts";

export interface ScheduleStatesOptions {
  schedules: Pick<ScheduleRecords, "list" | "find" | "lastRun">;
  core: Pick<ClusterCore, "list">;
  /** Returns the current time, in milliseconds since the epoch. */
  scheduleClock: () => number;
}

/** Converts schedules to API messages. The API lists a schedule as a workload without a node. */
export class ScheduleStates {
  readonly #options: ScheduleStatesOptions;

  constructor(options: ScheduleStatesOptions) {
    this.#options = options;
  }

  /** Adds all schedules to a list of the cluster's workloads. */
  addTo(workloads: NodesStateResponse): NodesStateResponse {
    const schedules = this.#options.schedules.list();
    if (schedules.length === 0) return workloads;
    const instances = this.#options.core.list();
    const node = create(NodeStateResponseSchema, {
      node: create(NodeSchema),
      workloads: schedules.map((schedule) => this.#state(schedule, instances)),
    });
    return create(NodesStateResponseSchema, { states: [...workloads.states, node] });
  }

  /** Returns a schedule by id or name, as a workload of the API. */
  find(idOrName: string): WorkloadState | undefined {
    const schedule = this.#options.schedules.find(idOrName);
    return schedule && this.#state(schedule, this.#options.core.list());
  }

  #state(schedule: Schedule, instances: readonly ListedInstance[]): WorkloadState {
    const { schedules, scheduleClock } = this.#options;
    const { id, times, createdAtMs, createdBy, request } = schedule;
    const last = schedules.lastRun(id);
    const nowMs = scheduleClock();
    const nextMs = times.next(last?.settledMs ?? createdAtMs);
    const run = instances.find(({ workload: { sourceRequest } }) => {
      return sourceRequest?.job?.scheduleId === id && Number(sourceRequest.job.dueMs) === last?.dueMs;
    });
    return create(WorkloadStateSchema, {
      id,
      sourceRequest: redactRequest(request),
      status: "scheduled",
      createdAtMs: BigInt(createdAtMs),
      schedule: create(ScheduleStateSchema, {
        cron: times.expression,
        timeZone: times.timeZone,
        nextRunMs: BigInt((nextMs !== undefined && nextMs <= nowMs ? times.next(nowMs) : nextMs) ?? 0),
        lastRunMs: BigInt(last?.dueMs ?? 0),
        lastStatus: last?.problem ? "missed" : run?.workload.status ?? (last?.isStarting ? "starting" : ""),
        lastProblem: last?.problem,
        createdBy,
      }),
    });
  }
}
