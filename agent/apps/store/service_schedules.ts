import { create } from "@bufbuild/protobuf";
import { JobSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRevision, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { CronTimes } from "../../scheduling/cron/cron_times.ts";
import type { Schedule, ScheduleSource } from "../../scheduling/cron/schedule_records.ts";
import { applicationIdOf } from "../core/situation.ts";
import type { AppRecords } from "./records.ts";

/**
 * Derives schedules from the scheduled services of the serving revisions. No record stores these schedules, so
 * they follow every deployment, rollback and removal.
 */
export class ServiceSchedules implements ScheduleSource {
  readonly #store: AppRecords;
  /** Cache of the schedules by application, because decoding a revision is slow. */
  readonly #known = new Map<string, Schedule[]>();

  constructor(store: AppRecords) {
    this.#store = store;
    store.watch((name) => this.#known.delete(name));
  }

  list(): Schedule[] {
    return [...this.#store.names].flatMap((name) => this.#known.get(name) ?? this.#read(name) ?? []);
  }

  get isComplete(): boolean {
    return this.#store.names.values().every((name) => this.#known.has(name) || this.#read(name));
  }

  watch(changed: () => void): void {
    this.#store.watch(changed);
  }

  /** Returns the schedules of an application; undefined if this node cannot read its revisions yet. */
  #read(name: string): Schedule[] | undefined {
    const [record, rollout] = [this.#store.record(name), this.#store.rollout(name)?.value];
    if (record === undefined || record.isRemoving) return [];
    const isRolling = rollout?.revision !== record.revision || rollout.phase === "rolling";
    const obstacle = isRolling || rollout.opensWith ? "the application is rolling out" : undefined;
    // A schedule that a rollout adds is listed at once, so that its missed runs are reported.
    const revisions = [isRolling ? record.revision : "", rollout?.serving].flatMap((key) =>
      key ? [this.#store.revisions.get(name, key)] : []
    );
    if (!revisions.every((revision) => revision !== undefined)) return undefined;
    const all = revisions.flatMap((revision) =>
      revision.services.flatMap(({ service }) => scheduleOf(service, { name, revision }) ?? [])
    );
    const schedules = [...new Map(all.map((each) => [each.id, { ...each, obstacle }])).values()];
    this.#known.set(name, schedules);
    return schedules;
  }
}

/** Returns the id of a service's schedule. A later application of the same name has other ids. */
export function scheduleIdOf(service: string, revision: AppRevision): string {
  return sha256Hex(`hypercore schedule\n${applicationIdOf(revision)}\n${service}`).slice(0, 12);
}

function scheduleOf(
  { name: service, schedule, template }: Service,
  { name: application, revision }: { name: string; revision: AppRevision },
): Schedule | undefined {
  if (schedule === undefined) return undefined;
  try {
    return {
      id: scheduleIdOf(service, revision),
      times: new CronTimes(schedule.cron, schedule.timeZone || "UTC"),
      createdAtMs: Number(revision.createdAtMs),
      createdBy: revision.createdBy,
      request: { ...template, name: `${application}/${service}`, job: create(JobSchema, { application }) },
      sharedWrites: [],
      owner: { application, service },
    };
  } catch {
    // A node of 0.6.0 stores a schedule without validating it, and must not break the other schedules.
    return undefined;
  }
}
