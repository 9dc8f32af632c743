/**
 * Keeps tokens out of covered folders, and out of the projects whose files root runs. Paths are compared by their text, whatever their node
 * is, unless root's deployment has tied them to the home node. See docs/trust.md.
 */

import { posix } from "node:path";
import type { Mount, VmSpawnRequest } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service, ServiceRelease } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { RuntimeError } from "../../../../runtime/lib/errors.ts";
import { isOfCoveredFolder } from "../../../../runtime/volumes/generated_names.ts";
import { isPublicPath } from "../../../../runtime/volumes/names.ts";
import { isAdmin, isRoot, type Principal } from "../../../rpc/principal.ts";
import { overlaps } from "../../../spec/folders.ts";
import { mountName } from "../../../spec/home/mount_sources.ts";
import { controlsProject, limitsTokens, realPathOf } from "../../../spec/home/project_home.ts";
import { owningApplication } from "../../../spec/replica_name.ts";
import { refusal } from "../check_application.ts";

/** Matches the paths with a link of the kernel that can lead anywhere, such as /proc/1/root. */
const PROCESS_LINK = /^\/(proc\/(\d+|self|thread-self)|dev\/fd)\//;

/** What the checks read of `AppStore`, which calls them. */
export interface StoredMounts {
  folders(name: string): AppFolders;
  allFolders(): Map<string, AppFolders>;
  releases(name: string): ServiceRelease[];
}

type Store = Pick<StoredMounts, "allFolders">;

interface Asking {
  store: Store;
  /** Absent if the cluster acts by itself. */
  client?: Principal;
}

/** Throws `denied` if services that root has not chosen mount more than the same services of root's latest deployment. */
export function checkMounts(
  services: readonly Service[],
  { store, folders, action }: { store: Store; folders: AppFolders; action: string },
): void {
  const byName = store.allFolders();
  const all = [folders, ...byName.values()];
  for (const { name, template } of services) {
    const granted = folders.rootMounts.filter(({ service }) => service === name).map(({ mount }) => mount!);
    const excess = template!.mounts.find((mount) =>
      // Any other path could be a link to one that is still allowed.
      (reachesProject(mount, all) || (limitsTokens(folders) && isOfNode(mount, folders))) &&
      !granted.some((each) =>
        isGrantedBy(mount, { granted: each, folders }) && isOnSameNode(mount, { granted: each, folders })
      )
    ) ?? template!.files.find(({ record }) => folders.home === undefined && isCopyOfHome(record, byName));
    if (excess === undefined) continue;
    const subject = mountName({ service: name, target: excess.target });
    throw refusal(
      action,
      "denied",
      `${subject} mounts more of a node's files than root's latest deployment; deploy that service as root on the node`,
    );
  }
}

/** Throws `denied` if a token's workload or schedule, which belongs to no application, mounts anything of a project. */
export function checkSpawn(
  { mounts, files }: Pick<VmSpawnRequest, "mounts" | "files">,
  { store, client }: Asking,
): void {
  if (isRoot(client) || mounts.length + files.length === 0) return;
  const byName = store.allFolders();
  const all = [...byName.values()];
  const found = mounts.find((mount) => reachesProject(mount, all))?.source ??
    files.find(({ record }) => isCopyOfHome(record, byName))?.record;
  if (found === undefined) return;
  throw refusal(
    `use "${found.slice(0, 256)}"`,
    "denied",
    "it has files of a project, which tokens cannot access; run this as root on the node",
  );
}

/** Throws `denied` if a client that is no administrator chooses what a service runs whose mounts count as a host privilege. */
export function checkMountRole(
  { mounts }: Pick<VmSpawnRequest, "mounts">,
  { store, folders, client }: Asking & { folders: AppFolders },
): void {
  if (isAdmin(client) || folders.trustsTokens) return;
  const all = [folders, ...store.allFolders().values()];
  const found = mounts.find((mount) => {
    if (mount.readOnly || !isOfNode(mount, folders)) return false;
    if (mount.type === "bind") return folders.hadRealPaths || reachesProject(mount, all);
    return all.some(({ home }) => home !== undefined && controlsProject(realPathOf(mount, folders)!, home));
  });
  if (found === undefined) return;
  throw new RuntimeError(
    "denied",
    `Cannot use a service that writes to its node's files at ${found.target}: that counts as a host privilege; ` +
      'use a token with the role admin, or have root run "hypercore up --trust-tokens"',
  );
}

/** Throws `denied` if a client may not reach into an existing workload, or change its image, because of what that mounts. */
export function checkEntry(
  request: VmSpawnRequest,
  { store, client, application = owningApplication(request) }: Asking & {
    application?: string;
    store: Pick<StoredMounts, "folders" | "releases">;
  },
): void {
  if (isAdmin(client) || request.mounts.length === 0) return;
  const folders = store.folders(application ?? "");
  const mounts = possibleMounts(request, store);
  checkMountRole({ mounts }, { store, folders, client });
  // Root's job can mount anything, and a replica can be older than root's latest deployment.
  const further = mounts.filter((mount) =>
    !folders.rootMounts.some((each) => isGrantedBy(mount, { granted: each.mount!, folders }))
  );
  checkSpawn({ mounts: further, files: [] }, { store, client });
  const withdrawn = further.find((mount) => limitsTokens(folders) && isOfNode(mount, folders));
  if (withdrawn === undefined) return;
  throw refusal(
    `use "${withdrawn.source.slice(0, 256)}"`,
    "denied",
    "root's latest deployment does not mount it; run this as root on the node",
  );
}

/** Returns all that a workload may mount. Of a large request, nodes publish only one mount of each kind, without its target. */
function possibleMounts({ mounts, replica }: VmSpawnRequest, store: Pick<StoredMounts, "releases">): Mount[] {
  if (mounts.every(({ target }) => target !== "")) return mounts;
  const releases = store.releases(replica?.application ?? "").filter(({ service }) =>
    service!.name === replica!.service
  );
  if (releases.length > 0) return releases.flatMap(({ service }) => service!.template!.mounts).concat(mounts);
  return mounts.map((mount) => ({
    ...mount,
    source: mount.type === "bind" ? "/" : mount.source,
    subpath: "",
    readOnly: false,
  }));
}

/** Reports whether a mount is in one of the covered folders, or is a path of the node that not every workload may mount. */
export function isOfNode(mount: Mount, folders: AppFolders): boolean {
  const path = realPathOf(mount, folders);
  return path !== undefined && !isPublicPath(path);
}

/** Reports whether a mount is at, in or around the project or a covered folder of one of these applications. */
function reachesProject(mount: Mount, all: readonly AppFolders[]): boolean {
  if (mount.type !== "bind") return isOfCoveredFolder(mount.source);
  const path = posix.resolve("/", mount.source);
  return all.flatMap(({ volumes, home }) => volumes.map(({ path }) => path).concat(home?.folder ?? []))
    .some((folder) => overlaps(path, folder) || PROCESS_LINK.test(path));
}

/** Reports whether a record has files of a project with a home, such as the copy of a small read-only path. */
function isCopyOfHome(record: string, all: ReadonlyMap<string, AppFolders>): boolean {
  const [kind, application] = record.split("/");
  return kind === "content" && all.get(application)?.home !== undefined;
}

/** Reports whether a mount gives no more than another one. A path inside that could be one that the deployment hides. */
function isGrantedBy(mount: Mount, { granted, folders }: { granted: Mount; folders: AppFolders }): boolean {
  const path = realPathOf(mount, folders);
  return path !== undefined && path === realPathOf(granted, folders) && (mount.readOnly || !granted.readOnly);
}

/** Reports whether a mount is on the node on which root has mounted its path. A former home node still allows that path. */
function isOnSameNode(mount: Mount, { granted, folders }: { granted: Mount; folders: AppFolders }): boolean {
  // Without a home node, tokens define the services themselves, and their mounts name no node.
  if (folders.home === undefined || mount.type !== "bind") return true;
  return granted.home === "" || mount.home === granted.home;
}
