/** Gives a replica that runs with copies of its project's files the edits of those files when it is restarted. */

import type { ContentFile } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { StoredCopyService } from "../../../proto/gen/hypercore/v1/stored_copy_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { featureLevelOf, RESTART_EDITS_LEVEL } from "../../cluster/core/upgrades.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { sourcesOfCopies } from "../../spec/home/home_paths.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { AppStore } from "../store/app_store.ts";
import type { StoredCopies } from "./stored_copies.ts";

/** How long the node that has the files may take to store them, in milliseconds. It may wait for the application's lock. */
const STORE_MS = 60_000;

export interface CurrentFilesOptions {
  store: Pick<AppStore, "desiredReleases" | "templateOf">;
  core: Pick<ClusterCore, "nodes">;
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
  { store, core, network, recordSync, storedCopies }: CurrentFilesOptions,
): Promise<ContentFile[] | undefined> {
  const { id, spec, record } = workload;
  if (spec.replica === undefined) return undefined;
  const { application, service } = spec.replica;
  const release = store.desiredReleases(application).find(({ replicaIds }) => replicaIds.includes(id));
  // The replica's own request still has a path whose copy the revision has dropped.
  const copies = sourcesOfCopies({ template: record.request, sentMounts: release?.service.sentMounts ?? [] })
    .filter(({ target }) => spec.secrets.files.some((file) => file.target === target));
  if (release === undefined || copies.length === 0) return undefined;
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
  const stored = store.templateOf(application, id)?.files ?? [];
  // Storing the edits has also changed the request of a replica on this node.
  return workload.record.request.files.map((file) => {
    const source = copies.find(({ target }) => target === file.target);
    const current = source === undefined ? file : stored.find(({ target }) => target === file.target);
    if (current !== undefined) return current;
    const reason = `${source!.source} has outgrown its copy; run "hypercore up" on ${source!.home}`;
    throw cannot(`restart "${service}"`, "precondition", reason);
  });
}

/** Reports whether a node is reachable, and runs a release that passes edits on in a restart. */
export function appliesEdits({ isSelf, life, header }: NodeSummary): boolean {
  return isSelf || (life === "live" && featureLevelOf(header?.tags ?? {}) >= RESTART_EDITS_LEVEL);
}
