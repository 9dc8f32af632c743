import type {
  AppRevision,
  ChangeSourcesRequest,
  Content,
  Service,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { releasing } from "../../cluster/state/locks.ts";
import { type SourceEdit, withSource, withSources } from "../../spec/home/source_changes.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { ChangeOptions } from "../changes/types.ts";
import { withKeyedNames } from "../changes/content_names.ts";
import type { AppGarbage } from "../store/app_garbage.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppStore } from "../store/app_store.ts";
import type { StoredRevision } from "../store/revisions.ts";
import { notFound, notReceived } from "../validation/check_application.ts";
import { outcomeOf } from "../rollout/rollout_stream.ts";
import { requireRoot } from "../validation/token_changes.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

export interface SourceChangesOptions {
  nodeId: string;
  store: AppStore;
  locks: Pick<AppLocks, "take">;
  garbage: Pick<AppGarbage, "reserve">;
  core: Pick<ClusterCore, "replicas">;
  manager: Pick<WorkloadManager, "list" | "changeSources">;
}

/** Changes of an application's mounts, with the file data to which their copies refer. */
interface SourceEdits {
  application: string;
  changes: readonly SourceEdit[];
  contents: readonly Content[];
}

type ChangesOf = (service: string) => SourceEdit[];

/**
 * Changes the host paths that an application's services mount, for example after a symlink has changed.
 * Implements `AppService.ChangeSources`.
 *
 * All stored revisions are edited in place, because a new revision would replace the containers, and
 * `restart` promises to keep them. As in Docker, a rollback therefore does not bring back a symlink's former
 * target.
 */
export async function changeSources(
  request: ChangeSourcesRequest,
  options: SourceChangesOptions & ChangeOptions,
): Promise<void> {
  const { nodeId, locks } = options;
  const { application: name } = request;
  const action = `restart "${name.slice(0, 64)}"`;
  requireRoot(options.client, action);
  await using _lock = releasing(await locks.take(name, { ...options, action }), nodeId);
  const desired = changeableRevision(request, { ...options, action });
  await applySourceChanges(request, { ...options, action, desired });
}

/**
 * Stores changed sources and copies in all revisions of an application, unless `keepsRevisions` is set, and
 * in its replicas on this node. The caller must hold the application's lock.
 */
export async function applySourceChanges(
  request: SourceEdits,
  options: SourceChangesOptions & ChangeOptions & {
    action: string;
    desired: StoredRevision;
    keepsRevisions?: boolean;
  },
): Promise<void> {
  const { store, garbage, manager, desired } = options;
  const { application: name } = request;
  const keyed = withKeyedCopies(request, desired.value.contentKey);
  const changesOf: ChangesOf = (service) => keyed.changes.filter((each) => each.service === service);
  const replicas = manager.list().filter(({ spec }) => spec.replica?.application === name)
    .map((workload) => ({ workload, changes: changesOf(workload.spec.replica!.service) }));
  for (const { workload, changes } of replicas) {
    await manager.changeSources(workload, { changes, isDryRun: true });
  }
  const { added } = store.revisions.growthOf(name, desired, keyed.contents);
  using _capacity = await garbage.reserve(name, { added, contents: [] }, options);
  await store.revisions.addContents(name, keyed.contents);
  if (!options.keepsRevisions) await changeRecords(name, { store, changesOf });
  // Update the replicas' containers last. If this call is interrupted, the caller inspects the containers to
  // find out whether it must repeat the call.
  for (const { workload, changes } of replicas) await manager.changeSources(workload, { changes });
}

async function changeRecords(
  name: string,
  { store, changesOf }: { store: AppStore; changesOf: ChangesOf },
): Promise<void> {
  for (const stored of store.revisions.list(name)) {
    const changed = withChangedServices(stored.value, changesOf);
    if (changed !== stored.value) await store.revisions.replace(name, { key: stored.key, value: changed });
  }
  const directories = store.directories.get(name);
  const rootMounts = directories.rootMounts.map((each) => ({
    ...each,
    mount: withSource(each.mount!, changesOf(each.service)),
  }));
  await store.directories.put(name, { ...directories, rootMounts });
}

/**
 * Returns the desired revision for editing. Throws during a rollout, whose controller also writes the
 * revision, and if an affected replica is on another node.
 */
function changeableRevision(
  { application: name, changes }: ChangeSourcesRequest,
  { store, core, action }: SourceChangesOptions & { action: string },
) {
  if (changes.some(({ mount }) => mount?.type !== "bind" && mount?.type !== "volume")) {
    throw cannot(action, "invalid", "only bind mounts and volumes have a source");
  }
  const record = store.record(name);
  if (record === undefined || record.isRemoving) throw notFound(name);
  if (outcomeOf(name, record.revision, store) === undefined) {
    throw cannot(action, "precondition", "it is rolling out; wait until the rollout has finished");
  }
  const value = store.revisions.get(name, record.revision);
  if (value === undefined) throw notReceived(action, record.revision);
  for (const { isSelf, nodeName, workload } of core.replicas(name)) {
    const { service } = workload.sourceRequest!.replica!;
    if (isSelf || changes.every((each) => each.service !== service)) continue;
    throw cannot(action, "precondition", `"${service}" is on ${nodeName}; run "hypercore up" instead`);
  }
  return { key: record.revision, value };
}

/**
 * Renames the file contents in a request from their plain digests to digests computed with the application's
 * key, as a deployment does. With different names, the next deployment would consider the files changed.
 */
function withKeyedCopies({ application, changes, contents }: SourceEdits, key: Uint8Array) {
  const keyed = withKeyedNames({ services: [], contents }, { application, key }).contents;
  const recordOf = ({ digest }: { digest: string }) => `content/${application}/${digest}`;
  const records = new Map(contents.map((each, at) => [recordOf(each), recordOf(keyed[at])]));
  return {
    contents: keyed,
    changes: changes.map(({ copy, ...change }) => ({
      ...change,
      copy: copy && records.has(copy.record) ? { ...copy, record: records.get(copy.record)! } : undefined,
    })),
  };
}

/** Returns the revision with the changed mount sources. Returns the same object if no mount is affected. */
function withChangedServices(
  revision: AppRevision,
  changesOf: ChangesOf,
): AppRevision {
  let isChanged = false;
  const changed = (service: Service) => {
    const changes = changesOf(service.name);
    const sent = { ...service.template, mounts: service.sentMounts };
    const { files } = withSources(sent, changes);
    const template = withSources(
      files === sent.files ? service.template : { ...service.template, files },
      changes,
    );
    isChanged ||= template !== service.template;
    return { ...service, template };
  };
  const services = revision.services.map((release) => ({
    ...release,
    service: changed(release.service),
    outdated: Object.fromEntries(Object.entries(release.outdated).map(([id, each]) => [id, changed(each)])),
  }));
  return isChanged ? { ...revision, services } : revision;
}
