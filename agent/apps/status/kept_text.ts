/** Tells the user what a failed rollout has left behind, and how to go on. */

import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isRunning } from "../../cluster/core/instances.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import type { AppStore } from "../store/app_store.ts";
import { lastComplete } from "../core/partial_revision.ts";
import { isStoppedInPlace, observe, type Observed, problemsOf, unavailableIds } from "../core/problems.ts";
import { survivorsOf } from "../core/releases.ts";
import { desiredReplicas } from "../core/situation.ts";

/** What {@linkcode keptText} reads. */
export interface KeptTextSources {
  store: AppStore;
  core: Pick<ClusterCore, "replicas">;
  /** Returns whether one of an application's volumes has ever been backed up. */
  hasBackups(application: string): boolean;
}

const LIST = new Intl.ListFormat("en-GB");

/** The wording for each state of the services that keep their new version. */
const STATES = { stopped: "is left stopped", running: "is left running", other: "stays deployed" };

/** Returns whether all services of an application's serving revision work. */
export function isRestored(application: string, { store, core }: KeptTextSources): boolean {
  const rollout = store.rollout(application)?.value;
  const services = store.revisions.get(application, rollout?.serving ?? "")?.services ?? [];
  return problemsOf(services, observe(core.replicas(application), rollout)).length === 0;
}

/**
 * Returns the text to append to the error of a failed rollout: which services keep their new version and how
 * to roll them back, or that the data is untouched. Returns "" if the rollout was undone and put no data at risk.
 */
export function keptText(application: string, sources: KeptTextSources): string {
  const { store, core, hasBackups } = sources;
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
  const number = numberOf(complete);
  if (kept.length === 0) {
    if (!rollout.isUntouched) return "";
    const isBack = isRestored(application, sources) && rollout.suspendedIds.length === 0;
    return `. The new version did not touch the data, so ${
      isBack ? `revision ${number} serves again` : `the application goes back to revision ${number}`
    }`;
  }
  const sentences = Array.from(
    Map.groupBy(kept, (release) => stateOf(newIds(release), observed)),
    ([state, releases]) => `. The new version of ${LIST.format(releases.map(nameOf))} ${STATES[state]}`,
  ).join("");
  if (complete === "") return `${sentences}, because it may have changed its data`;
  const undone = failed.services.filter((release) =>
    newIds(release).length > 0 && !kept.some(({ service }) => service.name === release.service.name)
  );
  const others = undone.length > 0 ? `. The update of ${LIST.format(undone.map(nameOf))} is rolled back` : "";
  const unaffected = (serving?.services ?? []).filter((release) =>
    undone.some(({ service }) => service.name === release.service.name) && release.replicaIds.length > 0 &&
    store.revisions.get(application, rollout.revision)?.sideBySide.includes(release.service.name) &&
    unavailableIds(release, observed).length === 0
  );
  const serves = unaffected.map(({ service }) => `. Revision ${number} of "${service.name}" still serves`)
    .join("");
  const update = store.revisions.list(application).findLast(({ key }) => numberOf(key) > number)?.value ??
    serving!;
  const before = new Date(Number(update.createdAtMs)).toISOString();
  const rollback = commandLine`hypercore rollback ${application} ${number}`;
  const restore = hasBackups(application)
    ? `For the data from before the update, run "${commandLine`hypercore backup restore ${application} --at ${before}`}" first`
    : "The application has no backup of the earlier data";
  return `${serves}${sentences}. The old version was not restarted, because the data may have changed${others}. ` +
    `Fix the cause and deploy again. Or run "${rollback} --yes" to start the old version on the present data. ${restore}`;
}

function stateOf(ids: readonly string[], observed: Observed): keyof typeof STATES {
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
