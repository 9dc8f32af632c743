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
import { redactRequest } from "../../spec/redaction.ts";
import { type Schedule, type ScheduleRecords, settledUntil } from "./schedule_records.ts";
import { runsOf } from "../../cluster/state/scheduled_runs.ts";

export interface ScheduleStatesOptions {
  schedules: Pick<ScheduleRecords, "all" | "lastRun">;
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
    const schedules = this.#options.schedules.all();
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
    const schedule = this.#options.schedules.all().find(({ id, request }) =>
      [id, request.name].includes(idOrName)
    );
    return schedule && this.#state(schedule, this.#options.core.list());
  }

  #state(schedule: Schedule, instances: ReturnType<ClusterCore["list"]>): WorkloadState {
    const { schedules, scheduleClock } = this.#options;
    const { id, times, createdAtMs, createdBy, request, isStopped } = schedule;
    const last = schedules.lastRun(id);
    const nowMs = scheduleClock();
    const nextMs = isStopped ? undefined : times.next(settledUntil(schedule, { last, nowMs }));
    // A run that `run SERVICE` has started is later than the last decision.
    const run = runsOf(id, { list: () => instances }).map(({ workload }) => workload).findLast((each) =>
      dueOf(each) >= (last?.dueMs ?? 0) && (dueOf(each) <= nowMs || dueOf(each) === last?.dueMs)
    );
    const lastRunMs = run === undefined ? last?.dueMs ?? 0 : dueOf(run);
    const lastProblem = lastRunMs === last?.dueMs ? last.problem : "";
    return create(WorkloadStateSchema, {
      id,
      sourceRequest: redactRequest(request),
      status: isStopped ? "stopped" : "scheduled",
      createdAtMs: BigInt(createdAtMs),
      schedule: create(ScheduleStateSchema, {
        cron: times.expression,
        timeZone: times.timeZone,
        nextRunMs: BigInt((nextMs !== undefined && nextMs <= nowMs ? times.next(nowMs) : nextMs) ?? 0),
        lastRunMs: BigInt(lastRunMs),
        lastStatus: lastProblem ? "missed" : run?.status ?? (last?.isStarting ? "starting" : ""),
        lastProblem,
        createdBy,
      }),
    });
  }
}

function dueOf({ sourceRequest }: WorkloadState): number {
  return Number(sourceRequest!.job!.dueMs);
}
