/**
 * Limits how a client with a token can change an application. `AppStore.putRecord` applies these checks to
 * every write. See docs/trust.md.
 */

import { isDeepStrictEqual } from "node:util";
import type { AppRecord, Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { MountSources } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import { isRoot, type Principal } from "../../rpc/principal.ts";
import { tokenProblem } from "../../spec/home/project_home.ts";
import { changesTemplate, startsReplicas } from "../core/releases.ts";
import { checkMounts, type StoredMounts } from "./token_mounts.ts";
import { checkProjectImages } from "./project_images.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** The client that requests a change of an application, and the kind of change. */
export interface Author {
  /** The client that requests the change. Undefined if the cluster makes the change on its own. */
  client: Principal | undefined;
  /** The attempted action for error messages, such as `deploy "shop"`. */
  action: string;
  /**
   * Whether the client sent its own service definitions, as opposed to modifying the services of a stored
   * revision.
   */
  definesServices: boolean;
}

/** The author of changes that no client has asked for. */
export const BY_CLUSTER: Author = { client: undefined, action: "change it", definesServices: false };

interface Store extends StoredMounts {
  record(name: string): AppRecord | undefined;
  desiredReleases(name: string): ServiceRelease[];
}

/**
 * Throws `precondition` if a client with a token would create, or define the services of, an application that
 * is tied to a project directory on its home node.
 */
export function checkAuthor(
  name: string,
  { store, client, action, definesServices }: Author & { store: Pick<Store, "directories" | "record"> },
): void {
  if (isRoot(client)) return;
  const { home } = store.directories.get(name);
  if (home === undefined) return;
  const isDeployed = store.record(name)?.isRemoving === false;
  if (isDeployed && !definesServices) return;
  throw cannot(action, "precondition", tokenProblem(home, { isDeployed }));
}

/**
 * Throws `denied` if a client with an API token defines, changes or starts a service that would mount more
 * than it did when the root user last deployed the application. Also throws the errors of
 * {@linkcode checkProjectImages}.
 */
export function checkReleases(
  name: string,
  { store, releases, client, action, definesServices }: Author & {
    store: Store;
    releases: readonly ServiceRelease[];
  },
): void {
  if (isRoot(client)) return;
  // Find the services that the API token's request changes or starts, by comparing the request with the
  // desired revision. Do not compare with the serving revision. During a deployment by root, that revision
  // still has mounts that root is removing, and the token must not bring them back.
  const earlier = store.desiredReleases(name);
  const affected = releases.filter((release) =>
    definesServices || changesTemplate(release, earlier) || startsReplicas(release, earlier)
  );
  checkMounts(affected.map(({ service }) => service), {
    store,
    folders: store.directories.get(name),
    action,
  });
  for (const { service } of affected) {
    const before = earlier.find((each) => each.service.name === service.name)?.service?.template;
    checkProjectImages(service.template, {
      store,
      client,
      service: { application: name, name: service.name, before },
    });
  }
}

/**
 * Returns the services of a token's change without the `sentMounts` that the desired revision lacks. After a
 * rollback, a restart would otherwise read the present content of a host path that root has stopped mounting.
 */
export function withoutWithdrawnPaths(
  services: readonly Service[],
  desired: readonly ServiceRelease[],
): Service[] {
  return services.map((service) => {
    const allowed = desired.find((each) => each.service.name === service.name)?.service.sentMounts ?? [];
    const sentMounts = service.sentMounts.filter((mount) =>
      allowed.some((each) => isDeepStrictEqual(each, mount))
    );
    return sentMounts.length === service.sentMounts.length ? service : { ...service, sentMounts };
  });
}

/**
 * Throws `denied` if a client with a token declares a managed directory, a shared volume or a host path as
 * the source of a mount. Such sources are stored, and root's next deployment of this or another application
 * would mount them.
 */
export function checkTokenSources(
  sources: MountSources | undefined,
  { client, action }: Pick<Author, "action"> & { client?: Principal },
): void {
  const { copies = [], declared = [] } = sources ?? {};
  const needsRoot =
    copies.some(({ kind, volume, isShared }) =>
      kind === "node" || isShared || isOfManagedDirectory(volume)
    ) ||
    declared.some(({ mount }) =>
      mount !== undefined && (mount.type !== "volume" || isOfManagedDirectory(mount.source))
    );
  if (needsRoot) requireRoot(client, action);
}

/** Throws `denied` unless a client is root on this node. */
export function requireRoot(client: Principal | undefined, action: string): void {
  if (!isRoot(client)) throw cannot(action, "denied", "only root on the node can do that, without a token");
}
