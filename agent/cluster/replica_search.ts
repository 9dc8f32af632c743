import type { WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { parseServiceName, replicaName, type ServiceName } from "../spec/replica_name.ts";
import { hasEnded } from "./core/copies.ts";
import type { ListedCopy } from "./core/reads.ts";

/** Maximum number of services or replicas in an error message. */
const MAX_NAMES_SHOWN = 16;

/** Reports whether a replica of an application receives requests. */
type IsServing = (application: string, id: string) => boolean;

/**
 * Finds a replica by name. Returns undefined if none matches.
 *
 * - `APP/SERVICE.N` selects replica N of the service.
 * - `APP/SERVICE` selects the best replica of the service; see {@linkcode isBetter}.
 * - `APP` selects the best replica of the application's only service. Throws `not-found` if the application has several services.
 */
export function findReplica(
  listed: readonly ListedCopy[],
  text: string,
  isServing: IsServing = () => true,
): ListedCopy | undefined {
  const name: Partial<ServiceName> = parseServiceName(text) ?? { application: text };
  const found = listed.filter(({ workload }) => {
    const replica = workload.sourceRequest?.replica;
    return replica !== undefined && replica.application === name.application &&
      (name.service === undefined || replica.service === name.service) &&
      (name.slot === undefined || replica.slot === name.slot);
  });
  const services = new Set(found.map(({ workload }) => workload.sourceRequest!.replica!.service));
  if (services.size > 1) {
    const names = suggestedNames(listed, { application: text }).join(", ");
    throw new RuntimeError(
      "not-found",
      `Cannot use application "${text}" as a workload: name one of its services, ${names}`,
    );
  }
  const [first, ...others] = found;
  return others.reduce((best, each) => isBetter(each, best, isServing) ? each : best, first);
}

/**
 * Returns alternatives to suggest for a replica name that does not exist: the replicas of the same service or, if there are none,
 * the services of the same application.
 */
export function suggestedNames(
  listed: readonly ListedCopy[],
  { application, service }: Pick<ServiceName, "application"> & Partial<ServiceName>,
): string[] {
  const replicas = listed.flatMap(({ workload }) => workload.sourceRequest?.replica ?? [])
    .filter((replica) => replica.application === application);
  const siblings = replicas.filter((replica) => replica.service === service);
  const names = siblings.length > 0
    ? siblings.map(replicaName)
    : replicas.map((replica) => `${application}/${replica.service}`);
  return [...new Set(names)].sort().slice(0, MAX_NAMES_SHOWN);
}

/**
 * Reports whether replica `a` is preferred to replica `b`. The criteria are, in this order: a reachable node, a better status, that
 * it receives requests, a lower slot. During an update, the old and the new replica of a slot can both be healthy.
 */
function isBetter(a: ListedCopy, b: ListedCopy, isServing: IsServing): boolean {
  const [rankA, rankB] = [a, b].map(({ isLive, workload }) =>
    (isLive ? 8 : 0) + 2 * usability(workload) +
    Number(isServing(workload.sourceRequest!.replica!.application, workload.id))
  );
  if (rankA !== rankB) return rankA > rankB;
  return a.workload.sourceRequest!.replica!.slot < b.workload.sourceRequest!.replica!.slot;
}

function usability(workload: WorkloadState): number {
  if (workload.status !== "running") return hasEnded(workload) ? 0 : 1;
  return workload.health === "" || workload.health === "healthy" ? 3 : 2;
}
