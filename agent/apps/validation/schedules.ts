/** The rules for scheduled services, which have no replicas and run at the due times of a cron expression. */

import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { CronTimes } from "../../scheduling/cron/cron_times.ts";

/** The feature level from which a node starts the runs of scheduled services. */
export const SCHEDULED_SERVICES_LEVEL = 3;

/** Throws an Error with the reason if a service's schedule is malformed, or conflicts with other settings. */
export function checkSchedule(service: Service, services: readonly Service[]): void {
  const { name, schedule, replicas = 1, isGlobal, template } = service;
  if (schedule === undefined) return;
  const times = new CronTimes(schedule.cron, schedule.timeZone || "UTC");
  if (times.next(Date.now()) === undefined) throw new Error(`its schedule "${schedule.cron}" is never due`);
  if (replicas > 1 || isGlobal) throw new Error("it has a schedule, so it cannot have replicas or be global");
  const { ports, publish, domains, routing } = template;
  if (Object.keys(ports).length + publish.length + domains.length > 0 || routing !== undefined) {
    throw new Error("it has a schedule, so it gets no requests; remove its ports, domains and routes");
  }
  const dependent = services.find(({ dependsOn }) => dependsOn.some((each) => each.service === name));
  if (dependent !== undefined) {
    throw new Error(`it has a schedule, so "${dependent.name}" cannot depend on it; remove that dependency`);
  }
}

/**
 * Returns a service as it is stored. A scheduled service is disabled, so that no release starts a replica of it.
 * Zero replicas turn its schedule off.
 */
export function withStoredSchedule(service: Service): Service {
  const { schedule, replicas } = service;
  if (schedule === undefined) return service;
  return {
    ...service,
    isDisabled: true,
    schedule: replicas === 0 ? undefined : { ...schedule, isHeld: false },
  };
}
