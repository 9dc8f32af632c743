import type { Replica } from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/** A service of an application, or one of its replicas. */
export interface ServiceName {
  application: string;
  service: string;
  /** Index of the replica, starting at 1; absent if the name refers to the whole service. */
  slot?: number;
}

/** Returns the name of a replica in lists and commands, such as `shop/web.1`. */
export function replicaName(
  { application, service, slot }: Pick<Replica, "application" | "service" | "slot">,
) {
  return `${application}/${service}.${slot}`;
}

/** Returns the name of a workload in lists and messages; undefined if it has none. */
export function listedName(
  { name, replica }: { name?: string; replica?: Parameters<typeof replicaName>[0] },
): string | undefined {
  return replica ? replicaName(replica) : name;
}

/**
 * Returns the name of a workload in events, or an empty string if it has none. The name of an application's
 * job begins with `APP/`, like that of a replica.
 */
export function eventName(
  request: Parameters<typeof listedName>[0] & { job?: { application?: string } } | undefined,
): string {
  if (request?.job?.application) return `${request.job.application}/${request.name || "job"}`;
  return listedName(request ?? {}) ?? "";
}

/** Parses `APP/SERVICE` or `APP/SERVICE.N`. Returns undefined for other texts. */
export function parseServiceName(text: string): ServiceName | undefined {
  const match = /^([a-z0-9][a-z0-9-]{0,62})\/([a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}?)(?:\.([1-9][0-9]{0,4}))?$/
    .exec(text);
  if (match === null) return undefined;
  const [, application, service, slot] = match;
  return { application, service, ...(slot !== undefined && { slot: Number(slot) }) };
}

/** Whether the workload called `name` is `whole`, or belongs to the service or application `whole`. */
export function isPartOf(name: string, whole: string): boolean {
  return name !== "" && [name, name.split("/")[0], name.replace(/(\/.*)\.\d+$/, "$1")].includes(whole);
}

/**
 * Returns the application of a replica or of a job of `run SERVICE`; undefined for other workloads. The
 * result can be trusted, because clients cannot set the fields `replica` and `job.application`.
 */
export function owningApplication(
  { replica, job }: { replica?: { application: string }; job?: { application?: string } },
): string | undefined {
  return replica?.application ?? (job?.application || undefined);
}

/** The parts of a request or spec that decide the scopes of a workload. */
export type ScopedWorkload = Parameters<typeof owningApplication>[0] & {
  name?: string;
  job?: { scheduleId?: string };
};

/** Returns the name that decides the scopes of a workload: that of its application or schedule, or its own. */
export function nameInScope(workload: ScopedWorkload): string {
  const { name = "", job } = workload;
  return owningApplication(workload) ?? (job?.scheduleId ? name.replace(/-\d{12}$/, "") : name);
}

/** Returns the name of the job of `run SERVICE` with this id, such as `shop-web-run-0a1b2c`. */
export function jobName({ application, service }: ServiceName, id: string): string {
  return `${`${application}-${service}`.slice(0, 50)}-run-${id.slice(0, 6)}`.toLowerCase().replace(
    /[._-]+/g,
    "-",
  );
}
