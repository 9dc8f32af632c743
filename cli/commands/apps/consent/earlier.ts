/**
 * Asks the cluster about a project's earlier deployments. This is needed when the consent that the user has
 * stored on this machine does not decide whether the project may access something.
 */

import { Code, ConnectError } from "@connectrpc/connect";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import type { ResolvedPath } from "../../../../runtime/trees/resolved_paths.ts";
import type { ExternalAccess } from "../../../compose/types.ts";
import type { ProjectKey } from "../../../current_project/stored_consent.ts";

const ACTION = "Cannot find out whether the application's name is in use";
/**
 * Error codes that count as "no information": the token may not make the call, or the application does not exist.
 */
const UNANSWERED = [Code.PermissionDenied, Code.NotFound];

/**
 * Returns those of the given applications, volumes and networks that already exist in the cluster, and so may
 * belong to someone else. Secrets are always returned.
 */
export async function existing(ownIfNew: readonly ExternalAccess[], api: Api): Promise<ExternalAccess[]> {
  if (ownIfNew.length === 0) return [];
  const { VolumeService } = await import("../../../../proto/gen/hypercore/v1/volume_pb.ts");
  const { states } = await api.client(ClusterService).list({}).catch(api.failure(ACTION));
  const networks = states.flatMap(({ workloads }) => workloads).flatMap(({ sourceRequest }) =>
    sourceRequest?.networks ?? []
  );
  // If the token is restricted to some applications, it cannot list volumes, and the list is treated as
  // empty. That is safe, because the agent does not let such a token use other applications' volumes.
  const listed = await answerOf(api.client(VolumeService).list({}), api);
  const volumes = listed?.volumes.map(({ name }) => name) ?? [];
  const found: ExternalAccess[] = [];
  for (const each of ownIfNew) {
    const exists = each.kind === "application"
      ? await isNameInUse(each.name, { volumes, api })
      : each.kind === "secret" || (each.kind === "volume" ? volumes : networks).includes(each.name);
    if (exists) found.push(each);
  }
  return found;
}

/**
 * Whether the application was deployed from this project directory. That is so if the directory is the
 * application's project directory on its home node, or if the current revision was deployed from it.
 */
export async function isDeployedFrom({ folder, application }: ProjectKey, api: Api): Promise<boolean> {
  if (await hasHomeAt({ folder, application }, api)) return true;
  if (await findApplication(api, application.name) === undefined) return false;
  const stored = await api.client(AppService).getProject({ application: application.name })
    .catch(() => undefined); // If the stored project cannot be fetched, assume that it was deployed from another directory. The user is then asked for consent.
  return stored?.project?.folder === folder;
}

/**
 * Filters `paths`. Keeps a path only if every symbolic link along it already existed when root last deployed
 * from the project's directory.
 */
export async function linkedBeforeDeployment(
  paths: readonly ResolvedPath[],
  { project, api }: { project: ProjectKey; api: Api },
): Promise<ResolvedPath[]> {
  if (paths.length === 0 || !await hasHomeAt(project, api)) return [];
  const { revisions = [] } = await findApplication(api, project.application.name) ?? {};
  const deployedAtMs = Number(revisions.find(({ cause }) => /^(deploy|up)\b/.test(cause))?.createdAtMs ?? 0);
  return paths.filter(({ links }) => links.every((link) => changedAtMs(link) < deployedAtMs));
}

/**
 * Whether an application name is taken. The name of a removed application stays taken while data remains,
 * because `restore` and `remove --purge` would act on that data.
 */
async function isNameInUse(
  application: string,
  { volumes, api }: { volumes: readonly string[]; api: Api },
): Promise<boolean> {
  if (volumes.some((name) => name.startsWith(`${application}_`) || name.startsWith(`${application}.`))) {
    return true;
  }
  if (await findApplication(api, application) !== undefined) return true;
  const inventory = await answerOf(api.client(AppService).getInventory({ application }), api);
  return inventory !== undefined && inventory.volumes.length > 0;
}

async function hasHomeAt({ folder, application }: ProjectKey, api: Api): Promise<boolean> {
  const known = await answerOf(api.client(AppService).getFolders({ application: application.name }), api);
  const home = known?.folders?.home;
  return home?.folder === folder && home.nodeId === known?.nodeId;
}

/**
 * Returns the time of a symbolic link's last status change. A workload cannot set this time back, and a
 * rename updates it.
 */
function changedAtMs(link: string): number {
  try {
    const { ctime, mtime } = Deno.lstatSync(link);
    // Use `mtime` if it is later than `ctime`, which can happen because Deno rounds `ctime` down to whole
    // seconds.
    return Math.max(ctime?.getTime() ?? Infinity, mtime?.getTime() ?? 0);
  } catch {
    return Infinity; // The symbolic link has just been removed, so treat it as recently changed.
  }
}

function answerOf<T>(call: Promise<T>, api: Api): Promise<T | undefined> {
  return call.catch((error) =>
    UNANSWERED.includes(ConnectError.from(error).code) ? undefined : api.failure(ACTION)(error)
  );
}
