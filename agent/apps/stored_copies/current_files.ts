/** Gives a replica that runs with copies of its project's files the edits of those files when it is started or restarted. */

import type { ContentFile, Mount } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { StoredCopyService } from "../../../proto/gen/hypercore/v1/stored_copy_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { featureLevelOf, RESTART_EDITS_LEVEL } from "../../cluster/core/upgrades.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { sourcesOfCopies } from "../../spec/home/home_paths.ts";
import type { Workload } from "../../workloads/workload.ts";
import { withDependencies } from "../core/releases.ts";
import type { AppStore } from "../store/app_store.ts";
import type { StoredCopies } from "./stored_copies.ts";

/** How long the node that has the files may take to store them, in milliseconds. It may wait for the application's lock. */
const STORE_MS = 60_000;

export interface CurrentFilesOptions {
  store: Pick<AppStore, "desiredReleases" | "templateOf">;
  core: Pick<ClusterCore, "nodes" | "replicas">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  storedCopies: Pick<StoredCopies, "update">;
}

/**
 * Returns the files of a replica's request, with the current copies. A path on an unreachable node has the copy
 * that was stored last. Throws if a reachable node cannot store its edits.
 */
export async function currentFiles(
  workload: Workload,
  options: CurrentFilesOptions,
): Promise<ContentFile[] | undefined> {
  const { store } = options;
  const { id, spec, record } = workload;
  if (spec.replica === undefined) return undefined;
  const { application, service } = spec.replica;
  const release = store.desiredReleases(application).find(({ replicaIds }) => replicaIds.includes(id));
  // The replica's own request still has a path whose copy the revision has dropped.
  const copies = sourcesOfCopies({ template: record.request, sentMounts: release?.service.sentMounts ?? [] })
    .filter(({ target }) => spec.secrets.files.some((file) => file.target === target));
  if (release === undefined || copies.length === 0) return undefined;
  await storeEdits({ application, service, copies }, options);
  const stored = store.templateOf(application, id)?.files ?? [];
  // Storing the edits has also changed the request of a replica on this node.
  return workload.record.request.files.map((file) => {
    const source = copies.find(({ target }) => target === file.target);
    const current = source === undefined ? file : stored.find(({ target }) => target === file.target);
    if (current !== undefined) return current;
    const reason = `${source!.source} has outgrown its copy; run "hypercore up" on ${source!.home}`;
    throw cannot(
      `${workload.phase === "stopped" ? "start" : "restart"} "${service}"`,
      "precondition",
      reason,
    );
  });
}

/**
 * Stores the edits for the replicas that a start of these services, or of all, will start, because a new container
 * gets the stored copies. Returns the warnings of {@linkcode unseenEdits}, and throws like {@linkcode currentFiles}.
 */
export async function storeBeforeStart(
  { application, services }: { application: string; services: readonly string[] },
  options: CurrentFilesOptions,
): Promise<string[]> {
  const { store, core } = options;
  const releases = store.desiredReleases(application);
  const chosen = withDependencies(releases.map(({ service }) => service), services);
  const instances = new Map(core.replicas(application).map((instance) => [instance.workload.id, instance]));
  const warnings: string[] = [];
  for (const { service, replicaIds } of releases) {
    const idle = replicaIds.map((id) => instances.get(id))
      .filter((each) => each === undefined || hasEnded(each.workload) || each.workload.status === "stopped");
    if (idle.length === 0 || (services.length > 0 && !chosen.includes(service.name))) continue;
    await storeEdits({ application, service: service.name, copies: sourcesOfCopies(service) }, options);
    warnings.push(...unseenEdits(service, { core, nodeNames: idle.flatMap((each) => each?.nodeName ?? []) }));
  }
  return warnings;
}

/** Returns a warning for each path whose edits the replicas of a service on these nodes cannot get. */
export function unseenEdits(
  service: Service,
  { core, nodeNames }: { core: Pick<ClusterCore, "nodes">; nodeNames: readonly string[] },
): string[] {
  const able = core.nodes().filter(appliesEdits).map(({ name }) => name);
  return sourcesOfCopies(service).flatMap(({ source, target, home }) => {
    const unable = [home, ...nodeNames].find((name) => !able.includes(name));
    const isSmall = service.template.files.some((file) => file.target === target);
    if (nodeNames.length === 0 || (isSmall && unable === undefined)) return [];
    const reason = isSmall ? `${unable} is unreachable or runs an earlier release` : "the path is large";
    return `"${service.name}" has kept its copy of ${source}, because ${reason}; to apply edits, run "hypercore up" on ${home}`;
  });
}

/** Makes the reachable nodes that have the sources of `copies` store their edits, and fetches the new copies. */
async function storeEdits(
  { application, service, copies }: { application: string; service: string; copies: readonly Mount[] },
  { core, network, recordSync, storedCopies }: CurrentFilesOptions,
): Promise<void> {
  for (const node of core.nodes().filter(({ name }) => copies.some(({ home }) => home === name))) {
    if (node.isSelf) await storedCopies.update(application, service);
    else if (appliesEdits(node)) {
      await network.client(StoredCopyService, node.id).storeEdits(
        { application, service },
        { timeoutMs: STORE_MS },
      );
      await recordSync.catchUpAll(node.id);
    }
  }
}

/** Reports whether a node is reachable, and runs a release that passes edits on. */
function appliesEdits({ isSelf, life, header }: NodeSummary): boolean {
  return isSelf || (life === "live" && featureLevelOf(header?.tags ?? {}) >= RESTART_EDITS_LEVEL);
}
