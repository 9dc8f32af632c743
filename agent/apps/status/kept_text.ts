/** Tells the user what a failed rollout has not undone, and how to go on. */

import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isRunning } from "../../cluster/core/instances.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import type { AppStore } from "../store/app_store.ts";
import { lastComplete } from "../core/partial_revision.ts";
import { isStoppedInPlace, observe, type Observed } from "../core/problems.ts";
import { survivorsOf } from "../core/releases.ts";
import { desiredReplicas } from "../core/situation.ts";

/** What {@linkcode keptText} reads. */
export interface KeptTextSources {
  store: AppStore;
  core: Pick<ClusterCore, "replicas">;
  /** Returns whether one of an application's volumes has ever been backed up. */
  hasBackups(application: string): boolean;
}

/** The sentence for each state of the services that keep their new version. */
const SENTENCES = {
  stopped: (names: string) =>
    `The new version of ${names} is left stopped, because the old version may not understand its data any more`,
  running: (names: string) =>
    `The new version of ${names} is left running, because it may have changed its data`,
  other: (names: string) => `The new version of ${names} stays deployed, because the data may have changed`,
};

/**
 * Returns the text to append to the error of a failed rollout: which services keep their new version, and how
 * to roll them back. Returns "" if the rollout was undone completely.
 */
export function keptText(
  application: string,
  { store, core, hasBackups }: KeptTextSources,
): string {
  const rollout = store.rollout(application)?.value;
  // There is nothing to report unless the rollout has failed. Nor is there after a failed migration from
  // Docker (`isWithheld`), because the whole application is then removed.
  if (rollout?.phase !== "failed" || rollout.isWithheld || store.record(application)?.isRemoving) return "";
  const serving = store.revisions.get(application, rollout.serving);
  const complete = lastComplete(rollout.serving, serving);
  const oldIds = new Set(desiredReplicas(store.revisions.get(application, complete)).map(({ id }) => id));
  const instances = core.replicas(application);
  const observed = observe(instances, rollout);
  const failed = store.revisions.get(application, rollout.revision) ?? { services: [] };
  const survivors = survivorsOf(failed, rollout, instances)
    .filter(({ replicaIds }) => stateOf(replicaIds, observed) === "running");
  const newIds = ({ replicaIds }: ServiceRelease) => replicaIds.filter((id) => !oldIds.has(id));
  const kept = [...serving?.services ?? [], ...survivors].filter((release) => newIds(release).length > 0);
  if (kept.length === 0) return "";
  const sentences = Array.from(
    Map.groupBy(kept, (release) => stateOf(newIds(release), observed)),
    ([state, releases]) => `. ${SENTENCES[state](releases.map(nameOf).join(", "))}`,
  ).join("");
  if (complete === "") return sentences;
  const number = numberOf(complete);
  const others = kept.length < serving!.services.length
    ? `; the other services are rolled back to revision ${number}`
    : "";
  const update = store.revisions.list(application).findLast(({ key }) => numberOf(key) > number)?.value ??
    serving!;
  const before = new Date(Number(update.createdAtMs)).toISOString();
  const rollback = commandLine`hypercore rollback ${application} ${number}`;
  const restore = hasBackups(application)
    ? `For the data from before the update, run "${commandLine`hypercore backup restore ${application} --at ${before}`}" first`
    : 'The application has no backup, so "backup restore" cannot bring back the earlier data';
  return `${sentences}${others}. Fix the cause and deploy again, or go back. ` +
    `"${rollback} --yes" starts the old version on the data as it is then. ${restore}`;
}

function stateOf(ids: readonly string[], observed: Observed): keyof typeof SENTENCES {
  const states = ids.flatMap((id) => observed.instances.get(id)?.workload ?? []);
  if (states.some(isRunning)) return "running";
  const isStopped = (id: string) =>
    isStoppedInPlace(id, observed) || observed.instances.get(id)?.workload.status === "failed";
  return ids.every(isStopped) ? "stopped" : "other";
}

function nameOf({ service, replicaIds, outdated }: ServiceRelease): string {
  const updated = replicaIds.filter((id) => !(id in outdated)).length;
  const share = updated < replicaIds.length ? ` (${updated} of ${replicaIds.length} replicas)` : "";
  return `"${service.name}"${share}`;
}
