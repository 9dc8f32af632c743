import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  ScheduleRecordSchema,
  ScheduleRunRecordSchema,
} from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { NO_VERSION, type Records } from "../../cluster/records/records.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import { CronTimes } from "./cron_times.ts";

const PREFIX = "schedule/";
const RUN_PREFIX = "schedule-run/";
/** Ends the key of the record that says whether a service's schedule is stopped. */
const STOP_SUFFIX = "/stop";

/** Maximum number of schedules in the cluster, including those of services. */
export const MAX_SCHEDULES = 256;

/** A job that runs at each due time of a cron expression. */
export interface Schedule {
  /** Id of the schedule: 12 hexadecimal digits, like the id of a workload. */
  id: string;
  times: CronTimes;
  /** When the schedule was created, or for a service last deployed or started, in milliseconds since the epoch. */
  createdAtMs: number;
  /** Name of the client that created the schedule. Empty if the client has no name. */
  createdBy: string;
  /** Template of the spawn request for each run. Each run gets its own name. */
  request: VmSpawnRequest;
  /** The volumes of applications and other workloads to which the runs may write. */
  sharedWrites: string[];
  /** The service whose schedule this is. Absent for a standalone schedule, as are the following fields. */
  owner?: { application: string; service: string };
  /** Why runs are skipped for the moment. */
  obstacle?: string;
  isStopped?: boolean;
}

/** Provides the schedules of services. */
export interface ScheduleSource {
  list(): Schedule[];
  /** False while this node cannot read some revision, so that the list may lack schedules. */
  readonly isComplete: boolean;
  watch(changed: () => void): void;
}

/** Decision to start a scheduled run, or to record it as not started. Times are in milliseconds since the epoch. */
export interface Decided {
  dueMs: number;
  /** All scheduled runs that were due up to this time have been either started or recorded as not started. */
  settledMs: number;
  /** Why the run was not started. Empty if it was started. */
  problem: string;
}

/** The latest decision to start or skip a run of a schedule. */
export interface LastRun extends Decided {
  /** Id of the node that made the decision to start or skip the run. */
  nodeId: string;
  /** Whether the node `nodeId` has decided to start the scheduled run, but has not finished starting it. */
  isStarting: boolean;
  /**
   * Number of times since the last successful start that a run could not start. Runs that were skipped
   * because the previous one was still running do not count.
   */
  missed: number;
}

/** Stores schedules and their last runs in records that are replicated to all members. */
export class ScheduleRecords {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove" | "open" | "read" | "listen">;
  /** Cache of decoded schedules, by record. */
  readonly #known = new WeakMap<StoredRecord, Schedule>();

  readonly #services?: ScheduleSource;

  constructor(
    records: Pick<Records, "get" | "list" | "put" | "remove" | "open" | "read" | "listen">,
    services?: ScheduleSource,
  ) {
    this.#records = records;
    this.#services = services;
  }

  /** Returns the standalone schedules and those of services. */
  all(): Schedule[] {
    return [...this.list(), ...this.ofServices()];
  }

  ofServices(): Schedule[] {
    return (this.#services?.list() ?? []).map((schedule) => {
      const { value, atMs = 0 } = this.#records.get(`${RUN_PREFIX}${schedule.id}${STOP_SUFFIX}`) ?? {};
      const isStopped = value !== undefined && fromBinary(ScheduleRunRecordSchema, value).stopped;
      return { ...schedule, isStopped, createdAtMs: Math.max(schedule.createdAtMs, atMs) };
    });
  }

  /** Stops or starts a service's schedule. The state has its own record, so that no decision about a run overwrites it. */
  async setStopped(id: string, stopped: boolean): Promise<void> {
    const value = toBinary(ScheduleRunRecordSchema, create(ScheduleRunRecordSchema, { stopped }));
    await this.#records.put(`${RUN_PREFIX}${id}${STOP_SUFFIX}`, value);
  }

  /** Returns the ids of the schedules that no longer exist, but have left records, with the time of each record. */
  leftovers(): { id: string; atMs: number }[] {
    if (!this.#services?.isComplete) return [];
    const ids = new Set(this.#services.list().map(({ id }) => id));
    return this.#records.list(RUN_PREFIX).map(({ key, atMs }) => ({ id: key.split("/")[1], atMs }))
      .filter(({ id }) => !ids.has(id) && this.#records.get(`${PREFIX}${id}`) === undefined);
  }

  /** Returns the standalone schedules, oldest first. */
  list(): Schedule[] {
    return this.#records.list(PREFIX).flatMap((record) => this.#decode(record) ?? [])
      .sort((a, b) => a.createdAtMs - b.createdAtMs || compareTexts(a.id, b.id));
  }

  /** Returns a standalone schedule by id or name. */
  find(idOrName: string): Schedule | undefined {
    return this.list().find(({ id, request }) => id === idOrName || request.name === idOrName);
  }

  async add({ id, times, createdAtMs, createdBy, request, sharedWrites }: Schedule): Promise<void> {
    const record = create(ScheduleRecordSchema, {
      cron: times.expression,
      timeZone: times.timeZone,
      createdAtMs: BigInt(createdAtMs),
      createdBy,
      request,
      sharedWrites,
    });
    // Encrypt the schedule's record, because the workload's environment variables in it can contain secrets.
    const options = { isSecret: true, replaces: NO_VERSION };
    await this.#records.put(`${PREFIX}${id}`, toBinary(ScheduleRecordSchema, record), options);
  }

  async remove(id: string): Promise<void> {
    for (const key of [`${PREFIX}${id}`, `${RUN_PREFIX}${id}`, `${RUN_PREFIX}${id}${STOP_SUFFIX}`] as const) {
      if (this.#records.get(key) !== undefined) await this.#records.remove(key);
    }
  }

  /**
   * Returns the latest decision to start or skip a run of a schedule, or undefined if there has been none.
   */
  lastRun(id: string): LastRun | undefined {
    const record = this.#records.get(`${RUN_PREFIX}${id}`);
    return record && decodeRun(record);
  }

  /** Stores this node's decision to start or skip the runs of a schedule. */
  async settle(id: string, run: Omit<LastRun, "nodeId">): Promise<void> {
    const { dueMs, settledMs, problem, isStarting, missed } = run;
    const record = create(ScheduleRunRecordSchema, {
      dueMs: BigInt(dueMs),
      settledMs: BigInt(settledMs),
      problem,
      starting: isStarting,
      missed,
    });
    await this.#records.put(`${RUN_PREFIX}${id}`, toBinary(ScheduleRunRecordSchema, record));
  }

  /** Calls `changed` when any member changes a schedule, and `settled` when any member decides about the runs of a schedule. */
  listen(
    { changed, settled }: { changed: () => void; settled: (id: string, run: LastRun) => void },
  ): void {
    this.#records.listen(PREFIX, changed);
    this.#services?.watch(changed);
    this.#records.listen(RUN_PREFIX, (record) => {
      if (record.key.endsWith(STOP_SUFFIX)) changed();
      else if (record.value !== undefined) settled(record.key.slice(RUN_PREFIX.length), decodeRun(record));
    });
  }

  /** Decodes a schedule. Returns undefined if this node cannot read the record. */
  #decode(record: StoredRecord): Schedule | undefined {
    const known = this.#known.get(record) ?? this.#read(record);
    if (known !== undefined) this.#known.set(record, known);
    return known;
  }

  #read(record: StoredRecord): Schedule | undefined {
    return this.#records.read(record, (bytes) => {
      const value = fromBinary(ScheduleRecordSchema, bytes);
      return {
        id: record.key.slice(PREFIX.length),
        times: new CronTimes(value.cron, value.timeZone),
        createdAtMs: Number(value.createdAtMs),
        createdBy: value.createdBy,
        request: value.request!,
        sharedWrites: value.sharedWrites,
      };
    });
  }
}

/**
 * Returns the time up to which a schedule has no runs to start or report. Runs that were due before a service was
 * deployed or started are not missed, unless a clock that was ahead has dated that event.
 */
export function settledUntil(
  { createdAtMs }: Schedule,
  { last, nowMs }: { last?: LastRun; nowMs: number },
): number {
  if (last === undefined) return createdAtMs;
  return createdAtMs > nowMs ? last.settledMs : Math.max(last.settledMs, createdAtMs);
}

function decodeRun({ value, version }: StoredRecord): LastRun {
  const { dueMs, settledMs, problem, starting, missed } = fromBinary(ScheduleRunRecordSchema, value!);
  return {
    dueMs: Number(dueMs),
    settledMs: Number(settledMs),
    problem,
    nodeId: version.writer,
    isStarting: starting,
    missed,
  };
}
