/**
 * Prevents clients with API tokens from mounting managed directories, and project directories from which the
 * root user deploys. A protected path is protected on all nodes, unless root's deployment has tied it to the
 * application's home node. See docs/trust.md.
 */

import { posix } from "node:path";
import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import { isPublicPath } from "../../../runtime/volumes/names.ts";
import { isAdmin, isRoot, type Principal } from "../../rpc/principal.ts";
import { overlaps } from "../../spec/directories.ts";
import { hiddenPaths, isHidden } from "../../spec/home/hidden_paths.ts";
import { mountName } from "../../spec/home/mount_sources.ts";
import { controlsProject, hostPathOf, limitsTokens } from "../../spec/home/project_home.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { checkProjectImages } from "./project_images.ts";

/** Matches paths through kernel symlinks that can lead anywhere, such as /proc/1/root. */
const PROCESS_LINK = /^\/(proc\/(\d+|self|thread-self)|dev\/fd)\//;

/**
 * The part of `AppStore` that the mount checks read. It is declared here because `AppStore` calls these
 * checks.
 */
export interface StoredMounts {
  directories: { get(name: string): AppFolders; all(): Map<string, AppFolders> };
  releases(name: string): ServiceRelease[];
}

type Store = Pick<StoredMounts, "directories">;

interface Asking {
  store: Store;
  /** The client that makes the request. Absent if the cluster acts on its own. */
  client?: Principal;
}

/**
 * Throws `denied` if a client with an API token gives a service access to protected host paths that the same
 * service did not mount, or hid under another mount, in root's latest deployment.
 */
export function checkMounts(
  services: readonly Service[],
  { store, folders, action }: { store: Store; folders: AppFolders; action: string },
): void {
  const byName = store.directories.all();
  const all = [folders, ...byName.values()];
  for (const { name, template } of services) {
    const granted = folders.rootMounts.filter(({ service }) => service === name);
    const excess = template.mounts.find((mount) =>
      // Find a mount that a client with an API token may not add. It may not mount anything inside a project
      // directory. If root has granted this application host paths, it may not mount other host paths either,
      // because such a path could be a symbolic link to a granted one.
      (reachesProject(mount, all) || (limitsTokens(folders) && isOfNode(mount, folders))) &&
      !granted.some((each) =>
        isGrantedBy(mount, { granted: each.mount!, folders }) &&
        isOnSameNode(mount, { granted: each.mount!, folders }) &&
        each.hiddenPaths.every((path) => isHidden(path, hiddenPaths(mount, { request: template, folders })))
      )
    ) ?? template.files.find(({ record }) => folders.home === undefined && isCopyOfHome(record, byName));
    if (excess === undefined) continue;
    const subject = mountName({ service: name, target: excess.target });
    throw cannot(
      action,
      "denied",
      `${subject} mounts more of a node's files than root's latest deployment; deploy that service as root on the node`,
    );
  }
}

/**
 * Throws `denied` if a client with an API token requests a standalone workload or a schedule that mounts
 * files from a Compose project's directory. Also throws the errors of {@linkcode checkProjectImages}.
 */
export function checkSpawn(request: VmSpawnRequest, asking: Asking): void {
  checkProjectFiles(request, asking);
  checkProjectImages(request, asking);
}

function checkProjectFiles(
  { mounts, files }: Pick<VmSpawnRequest, "mounts" | "files">,
  { store, client }: Asking,
): void {
  if (isRoot(client) || mounts.length + files.length === 0) return;
  const byName = store.directories.all();
  const all = [...byName.values()];
  const found = mounts.find((mount) => reachesProject(mount, all))?.source ??
    files.find(({ record }) => isCopyOfHome(record, byName))?.record;
  if (found === undefined) return;
  throw cannot(
    `use "${found.slice(0, 256)}"`,
    "denied",
    "it has files of a project, which tokens cannot access; run this as root on the node",
  );
}

/**
 * Throws `denied` if a client without the admin role tries to use a service whose bind mounts give it
 * privileges on the host. That applies to writable bind mounts, and to a read-only mount of `/`, which
 * exposes the cluster's keys.
 */
export function checkMountRole(
  { mounts }: Pick<VmSpawnRequest, "mounts">,
  { store, folders, client }: Asking & { folders: AppFolders },
): void {
  if (isAdmin(client)) return;
  if (
    limitsTokens(folders) &&
    mounts.some(({ type, source, readOnly }) => type === "bind" && source === "/" && readOnly)
  ) {
    const reason = "it can read the cluster's keys; use a token with the role admin";
    throw cannot("use a service that mounts /", "denied", reason);
  }
  if (folders.trustsTokens) return;
  const all = [folders, ...store.directories.all().values()];
  const found = mounts.find((mount) => {
    if (mount.readOnly || !isOfNode(mount, folders)) return false;
    if (mount.type === "bind") return folders.hadRealPaths || reachesProject(mount, all);
    return all.some(({ home }) => home !== undefined && controlsProject(hostPathOf(mount, folders)!, home));
  });
  if (found === undefined) return;
  const why = "that counts as a host privilege; " +
    'use a token with the role admin, or have root run "hypercore up --trust-tokens"';
  throw cannot(`use a service that writes to its node's files at ${found.target}`, "denied", why);
}

/**
 * Throws `denied` if the mounts of an existing workload forbid this client to access the workload's container
 * or to change its image.
 */
export function checkEntry(
  request: VmSpawnRequest,
  { store, client, application = owningApplication(request) }: Asking & {
    application?: string;
    store: Pick<StoredMounts, "directories" | "releases">;
  },
): void {
  if (isAdmin(client) || request.mounts.length === 0) return;
  const folders = store.directories.get(application ?? "");
  const mounts = possibleMounts(request, store);
  checkMountRole({ mounts }, { store, folders, client });
  // A client with an API token may access a container only if that token would be allowed to create the
  // container's mounts. Mounts from root's latest deployment of the application have already been checked
  // above. Check the remaining ones, which can come from a job that root ran, or from an older deployment.
  const further = mounts.filter((mount) =>
    !folders.rootMounts.some((each) => isGrantedBy(mount, { granted: each.mount!, folders }))
  );
  checkProjectFiles({ mounts: further, files: [] }, { store, client });
  const withdrawn = further.find((mount) => limitsTokens(folders) && isOfNode(mount, folders));
  if (withdrawn === undefined) return;
  throw cannot(
    `use "${withdrawn.source.slice(0, 256)}"`,
    "denied",
    "root's latest deployment does not mount it; run this as root on the node",
  );
}

/**
 * Returns every mount that a workload might have. If its spawn request is large, nodes publish only one mount
 * of each kind. The mounts are then taken from the application's revisions or, failing that, assumed to be as
 * broad as possible.
 */
function possibleMounts({ mounts, replica }: VmSpawnRequest, store: Pick<StoredMounts, "releases">): Mount[] {
  if (mounts.every(({ target }) => target !== "")) return mounts;
  const releases = store.releases(replica?.application ?? "").filter(({ service }) =>
    service.name === replica!.service
  );
  if (releases.length > 0) return releases.flatMap(({ service }) => service.template.mounts).concat(mounts);
  return mounts.map((mount) => ({
    ...mount,
    source: mount.type === "bind" ? "/" : mount.source,
    subpath: "",
    readOnly: false,
  }));
}

/**
 * Returns whether a mount gives access to a node's files: it is inside a managed directory, or it is a host
 * path other than the harmless ones that every workload may mount.
 */
export function isOfNode(mount: Mount, directories: AppFolders): boolean {
  const path = hostPathOf(mount, directories);
  return path !== undefined && !isPublicPath(path);
}

/**
 * Returns whether a mount equals, contains or is inside the project directory or a managed directory of one
 * of these applications.
 */
function reachesProject(mount: Mount, all: readonly AppFolders[]): boolean {
  if (mount.type !== "bind") return isOfManagedDirectory(mount.source);
  const path = posix.resolve("/", mount.source);
  return all.flatMap(({ volumes, home }) => volumes.map(({ path }) => path).concat(home?.folder ?? []))
    .some((directory) => overlaps(path, directory) || PROCESS_LINK.test(path));
}

/**
 * Returns whether a record holds files from a project directory on a home node, such as the copy of a small
 * read-only path.
 */
function isCopyOfHome(record: string, all: ReadonlyMap<string, AppFolders>): boolean {
  const [kind, application] = record.split("/");
  return kind === "content" && all.get(application)?.home !== undefined;
}

/**
 * Returns whether `mount` gives no more access than the mount `granted`, which the root user has deployed.
 * The host paths must be equal. A subdirectory is not accepted, because root's deployment may have hidden
 * that subdirectory under another mount.
 */
function isGrantedBy(mount: Mount, { granted, folders }: { granted: Mount; folders: AppFolders }): boolean {
  const path = hostPathOf(mount, folders);
  return path !== undefined && path === hostPathOf(granted, folders) && (mount.readOnly || !granted.readOnly);
}

/**
 * Returns whether a requested bind mount names the same node as the mount that root has allowed (`granted`).
 * The same path may also be allowed on a node that had the project earlier, so comparing the paths is not
 * enough.
 */
function isOnSameNode(mount: Mount, { granted, folders }: { granted: Mount; folders: AppFolders }): boolean {
  // If the application is not tied to a project directory on a node, its mounts name no node, so there is
  // nothing to compare.
  if (folders.home === undefined || mount.type !== "bind") return true;
  return granted.home === "" || mount.home === granted.home;
}
