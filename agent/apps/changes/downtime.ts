import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { AppRevision } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { desiredReplicas } from "../core/situation.ts";
import { blockingReplicas } from "../core/start_plan.ts";
import { laneCount, paceOf } from "../core/update_pace.ts";

export interface DowntimeOptions {
  application: string;
  /** The revision that serves now. */
  before: AppRevision | undefined;
  instances: readonly ListedInstance[];
}

/**
 * Returns a warning for each running service that the rollout of `revision` interrupts or ends. It asks the
 * rollout's own rule which replicas must stop before their successors start.
 */
export function downtimeWarnings(
  revision: AppRevision,
  { application, before, instances }: DowntimeOptions,
): string[] {
  const desired = desiredReplicas(revision);
  const running = instances.filter(({ isLive, workload }) =>
    isLive && !hasEnded(workload) && !isOneOf(workload.status, ["stopped", "stopping"])
  );
  const obsolete = running.filter(({ workload }) => !desired.some(({ id }) => id === workload.id));
  const templates = new Map(
    desiredReplicas(before).map(({ id, release }) => [id, release.service.template]),
  );
  const update = { serving: before, target: revision };
  const blocking = new Set(desired.flatMap((replica) => {
    if (instances.some(({ workload }) => workload.id === replica.id)) return [];
    const service = replica.release.service;
    const lanes = laneCount(service.name, update);
    const isRolled =
      paceOf(service, { lanes, forcedOrder: revision.forcedOrders[service.name] }) !== undefined;
    return blockingReplicas(replica, { ...update, application, others: obsolete, templates, isRolled });
  }));
  const services = Map.groupBy(running, ({ workload }) => workload.sourceRequest!.replica!.service);
  return [...services].flatMap(([name, replicas]) => {
    const successors = desired.filter(({ release }) => release.service.name === name);
    if (successors.length === 0) return `${name} will stop, because it will have no replicas`;
    if (!replicas.some((each) => blocking.has(each))) return [];
    return replicas.length === 1
      ? `${name} will be down until its new replica is ready, because the old one must stop first`
      : `${name} may be down until its new replicas are ready, because old ones must stop first`;
  });
}
