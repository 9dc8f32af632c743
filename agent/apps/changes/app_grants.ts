/** Checks and changes the cluster-wide grants of applications; see agent/spec/grants.ts. */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ChangeGrantsRequest } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { entryFor, isClusterGrant, splitEntry } from "../../../runtime/access/allowlist.ts";
import { releasing } from "../../cluster/state/locks.ts";
import { clusterGrants, requireClusterGrants } from "../../spec/grants.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppStore } from "../store/app_store.ts";
import type { ChangeOptions } from "./types.ts";
import { requireRoot } from "../validation/token_changes.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** Maximum number of cluster-wide grants of one application. */
export const MAX_GRANTS = 256;

export interface GrantsContext {
  nodeId: string;
  store: Pick<AppStore, "directories">;
  locks: Pick<AppLocks, "take">;
}

/**
 * Throws `precondition` if a service needs a cluster-wide grant (a permission, such as for a host path) that
 * its application lacks. `pending` lists grants that count as given; see `DeployRequest.pending_grants`.
 */
export function checkGrants(
  template: VmSpawnRequest,
  { store, application, pending = [] }: Pick<GrantsContext, "store"> & {
    application: string;
    pending?: readonly string[];
  },
): void {
  if (clusterGrants(template).length === 0) return;
  requireClusterGrants(template, {
    application,
    granted: [...store.directories.get(application).grants, ...pending],
  });
}

/**
 * Adds or removes applications' permissions to use the Docker socket or a network share. Only root may do
 * this. Returns the resulting grants of all applications, as allowlist entries. Implements
 * `AppService.ChangeGrants`.
 */
export async function changeGrants(
  { added, removed }: Pick<ChangeGrantsRequest, "added" | "removed">,
  { store, locks, nodeId, ...options }: GrantsContext & ChangeOptions,
): Promise<string[]> {
  const action = "change the grants";
  requireRoot(options.client, action);
  const entries = [...added, ...removed].map(splitEntry);
  if (entries.some(({ application, what }) => application === undefined || !isClusterGrant(what))) {
    throw cannot(action, "invalid", "each must be app:NAME:docker-socket or app:NAME:share:ADDRESS");
  }
  for (const [name, own] of Map.groupBy(entries, ({ application }) => application!)) {
    await using _lock = releasing(await locks.take(name, { action, ...options }), nodeId);
    const before = store.directories.get(name);
    const grants = [...new Set([...before.grants, ...own.map(({ what }) => what)])]
      .filter((grant) => !removed.includes(entryFor(name, grant))).sort();
    if (grants.length > MAX_GRANTS) {
      const remedy = 'withdraw unused ones with "hypercore node disallow"';
      throw cannot(action, "exhausted", `"${name}" would have more than ${MAX_GRANTS} grants; ${remedy}`);
    }
    await store.directories.put(name, { ...before, grants });
  }
  return [...store.directories.all()]
    .flatMap(([name, { grants }]) => grants.map((grant) => entryFor(name, grant))).sort();
}
