/** Limits what a token can make of an application. `AppStore.putRecord` applies these checks to every write. See docs/trust.md. */

import type { AppRecord, ServiceRelease } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { MountSources } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isOfCoveredFolder } from "../../../../runtime/volumes/generated_names.ts";
import { isRoot, type Principal } from "../../../rpc/principal.ts";
import { tokenProblem } from "../../../spec/home/project_home.ts";
import { refusal } from "../check_application.ts";
import { changesTemplate, startsReplicas } from "../core/releases.ts";
import { checkMounts, type StoredMounts } from "./token_mounts.ts";

/** Who changes an application, and how. */
export interface Author {
  /** Undefined if the cluster acts by itself. */
  client: Principal | undefined;
  /** For the error message, such as `deploy "shop"`. */
  action: string;
  /** Whether the client has sent the definitions of the services, instead of changing those of a stored revision. */
  definesServices: boolean;
}

/** The author of changes that no client has asked for. */
export const BY_CLUSTER: Author = { client: undefined, action: "change it", definesServices: false };

interface Store extends StoredMounts {
  record(name: string): AppRecord | undefined;
  desiredReleases(name: string): ServiceRelease[];
}

/** Throws `precondition` if a token would create an application that has a home directory, or define its services. */
export function checkAuthor(
  name: string,
  { store, client, action, definesServices }: Author & { store: Pick<Store, "folders" | "record"> },
): void {
  if (isRoot(client)) return;
  const { home } = store.folders(name);
  if (home === undefined) return;
  const isDeployed = store.record(name)?.isRemoving === false;
  if (isDeployed && !definesServices) return;
  throw refusal(action, "precondition", tokenProblem(home, { isDeployed }));
}

/** Throws `denied` if a token defines, changes or starts a service that mounts more than in root's latest deployment. */
export function checkReleases(
  name: string,
  { store, releases, client, action, definesServices }: Author & {
    store: Store;
    releases: readonly ServiceRelease[];
  },
): void {
  if (isRoot(client)) return;
  // During root's rollout, the serving revision still has the mounts that root is withdrawing.
  const earlier = store.desiredReleases(name);
  const affected = releases.filter((release) =>
    definesServices || changesTemplate(release, earlier) || startsReplicas(release, earlier)
  );
  checkMounts(affected.map(({ service }) => service!), { store, folders: store.folders(name), action });
}

/**
 * Throws `denied` if a token describes a managed directory, a shared volume or a path of a node as the source of a mount. These sources
 * are stored, and root's next deployment of this or another application would mount them.
 */
export function checkTokenSources(
  sources: MountSources | undefined,
  { client, action }: Pick<Author, "action"> & { client?: Principal },
): void {
  const { copies = [], declared = [] } = sources ?? {};
  const needsRoot =
    copies.some(({ kind, volume, isShared }) => kind === "node" || isShared || isOfCoveredFolder(volume)) ||
    declared.some(({ mount }) =>
      mount !== undefined && (mount.type !== "volume" || isOfCoveredFolder(mount.source))
    );
  if (needsRoot) requireRoot(client, action);
}

/** Throws `denied` unless a client is root on this node. */
export function requireRoot(client: Principal | undefined, action: string): void {
  if (!isRoot(client)) throw refusal(action, "denied", "only root on the node can do that, without a token");
}
