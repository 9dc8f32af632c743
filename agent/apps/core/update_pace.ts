/**
 * Decides which services get a rolling update, which replaces a few replicas at a time, and at what pace. See
 * docs/explanations/applications.md.
 */

import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { AppRevision, Service, ServiceChange } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { writtenDirectories } from "../../spec/directories.ts";
import { exclusiveShares } from "../../spec/shares.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { joinedService, joinedWorkload } from "../../spec/namespaces.ts";
import { databasesLeftBy, type Update } from "./update_order.ts";

/** How a rolling update replaces the replicas of a service. */
export interface Pace {
  /** Number of old replicas that are replaced by their successors at the same time. */
  parallelism: number;
  /** Pause after replacing one replica before starting to replace the next, in milliseconds. */
  delayMs: number;
  stopFirst: boolean;
}

/**
 * A rolling update replaces a service's replicas in groups, called lanes. Each lane has an old replica and
 * its successor, plus a share of any extra replicas if the update also scales the service. Returns the number
 * of lanes, or 0 if the service cannot have a rolling update, for example because two versions cannot run
 * together.
 */
export function laneCount(name: string, { serving, target }: Update): number {
  if (databasesLeftBy(name, { serving, target }).length > 0) return 0;
  return Math.min(...[serving, target].map((revision) => {
    const release = revision?.services.find(({ service }) => service.name === name);
    return release !== undefined && canRoll(release.service) ? release.replicaIds.length : 0;
  }));
}

/**
 * A rolling update divides a service's replicas into `lanes` groups. Returns the zero-based index of the
 * group for the replica with the number `slot`.
 */
export function laneOf(slot: number, lanes: number): number {
  return (slot - 1) % lanes;
}

/**
 * Returns the parallelism, delay and order of a service's rolling update, or undefined if all replicas are
 * replaced at once. `forcedOrder` is the service's entry in `AppRevision.forced_orders`.
 */
export function paceOf(
  { updateParallelism, updateDelayMs: delayMs, stopFirst }: Service,
  { lanes, forcedOrder }: { lanes: number; forcedOrder?: string },
): Pace | undefined {
  const parallelism = forcedOrder === undefined ? updateParallelism : 1;
  if (parallelism === 0 || parallelism >= lanes) return undefined;
  return { parallelism, delayMs, stopFirst: stopFirst || forcedOrder === "stop-first" };
}

/**
 * Returns a note for each service whose update settings, such as `parallelism` and `delay`, cannot be
 * followed in this revision's rollout.
 */
export function paceNotes(
  { services, forcedOrders }: AppRevision,
  changes: readonly ServiceChange[],
): string[] {
  const forced = Object.entries(forcedOrders).map(([name, order]) =>
    `${name} is updated one replica at a time, because the nodes have no capacity for more` +
    (order === "stop-first" ? "; each stops before its successor starts" : "")
  );
  const unrolled = services.filter(({ service, replicaIds }) =>
    !canRoll(service) && paceOf(service, { lanes: replicaIds.length }) !== undefined &&
    changes.some((each) => each.service === service.name && isOneOf(each.action, ["update", "recreate"]))
  ).map(({ service }) =>
    `parallelism and delay have no effect on ${service.name}: ` +
    (service.isGlobal
      ? "a global service is updated one node at a time"
      : "its replicas share data or a network, so they are replaced together")
  );
  return [...forced, ...unrolled];
}

/**
 * Returns whether a service can have a rolling update, which requires that old and new replicas can run
 * together on any node. Global services are instead updated one node at a time.
 */
function canRoll(service: Service): boolean {
  const template = service.template;
  return !service.isGlobal && requestedVolumes(template).length + writtenDirectories(template).length === 0 &&
    exclusiveShares(template).length === 0 &&
    template.networkMode !== "host" && (joinedService(template) ?? joinedWorkload(template)) === undefined;
}
