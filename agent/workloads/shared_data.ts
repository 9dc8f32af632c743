import { posix } from "node:path";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { CreateOptions } from "../../runtime/engine.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { SHARED_MOUNTS } from "../../runtime/vm/specs.ts";
import {
  chosenPaths,
  databaseAt,
  databaseIn,
  databaseInShare,
  scheduledWriterReason,
  sharedDatabaseReason,
} from "../../runtime/volumes/databases.ts";
import {
  type FileLocation,
  haveCommonFiles,
  locationsAt,
  locationsMountedBy,
} from "../../runtime/volumes/file_locations.ts";
import { isOfManagedDirectory } from "../../runtime/volumes/generated_names.ts";
import { type HostMount, readMountTable } from "../../runtime/volumes/mount_table.ts";
import { isVolumeName } from "../../runtime/volumes/names.ts";
import { realPaths } from "../../runtime/volumes/node_paths.ts";
import { dataPaths } from "../spec/directories.ts";
import { isVm } from "../spec/vm.ts";
import type { WorkloadContext } from "./context.ts";
import type { VolumeProvider } from "./volume_provider.ts";
import type { Workload } from "./workload.ts";

interface Host {
  volumes: Pick<VolumeProvider, "dataPath">;
  table: readonly HostMount[];
}

/**
 * For each request, returns the services of the same application whose replicas on this node write to files
 * that the request would also write to. Compares the actual mounts, so it also finds a replica whose
 * directory was renamed after it started.
 */
export async function servicesOnSameData(
  context: WorkloadContext,
  requests: readonly VmSpawnRequest[],
): Promise<string[][]> {
  const applications = requests.filter((each) => writtenMounts(each).length > 0)
    .map(({ replica }) => replica?.application);
  const replicas = [...context.workloads.values()]
    .filter(({ spec: { replica } }) => replica !== undefined && applications.includes(replica.application));
  if (replicas.length === 0) return requests.map(() => []);
  const host = { volumes: context.options.volumes, table: readMountTable() };
  const writers = await Promise.all(
    replicas.map(async (each) => ({ ...each.spec.replica!, locations: await writtenBy(each, host) })),
  );
  return await Promise.all(requests.map(async (request) => {
    const wanted = await requestedBy(request, host);
    const found = writers.filter(({ application, locations }) =>
      application === request.replica?.application && haveCommonFiles(locations, wanted)
    );
    return [...new Set(found.map(({ service }) => service))];
  }));
}

/** Returns the writable mounts of a request that contain a database on this node, each with the database's name. */
export async function findDatabases(
  { options: { volumes } }: WorkloadContext,
  { mounts, env }: Pick<VmSpawnRequest, "mounts" | "env">,
): Promise<{ name: string; target: string }[]> {
  const found = [];
  for (const { type, source, subpath, target, readOnly } of mounts) {
    const isVolume = type === "volume" && isVolumeName(source);
    if (readOnly || !(isVolume || type === "bind")) continue;
    // A host directory, such as a whole project, may contain the database of another service.
    const includesSubdirectories = isVolume && !isOfManagedDirectory(source);
    const path = posix.join(isVolume ? volumes.dataPath(source) : source, subpath);
    let database = await databaseIn(path, { includesSubdirectories });
    for (const chosen of chosenPaths(target, env)) database ??= await databaseIn(posix.join(path, chosen));
    if (database !== undefined) found.push({ name: database.name, target });
  }
  return found;
}

/** Returns those of the given workloads that have a database in a writable mount. Ignores unknown ids. */
export async function findDatabaseServers(
  context: WorkloadContext,
  ids: readonly string[],
): Promise<string[]> {
  const found = await Promise.all(ids.map(async (id) => {
    const request = context.workloads.get(id)?.record.request;
    return request !== undefined && (await findDatabases(context, request)).length > 0 ? id : [];
  }));
  return found.flat();
}

/**
 * Throws `invalid` if a replica or a scheduled job would be an additional writer of a database. A plan cannot
 * know that for data that is not mounted, so call this before each start, once the volumes are mounted. Shares
 * are mounted only during the start, so pass the result to the engine.
 */
export async function rejectSecondServer(
  context: WorkloadContext,
  { mounts, env, imageRef, replica, job }: VmSpawnRequest,
): Promise<Pick<CreateOptions, "checkShare">> {
  const borrowed = mounts.filter(({ source }) => job?.borrowedVolumes.includes(source));
  const [written] = await findDatabases(context, { mounts: borrowed, env });
  if (written !== undefined) {
    throw cannot("start the scheduled job", "invalid", scheduledWriterReason(written));
  }
  if (replica === undefined || replica.sharedTargets.length === 0) return {};
  const { service, slot, sharedTargets } = replica;
  const refusal = (database: { name: string; target: string }) => {
    const reason = sharedDatabaseReason(`several replicas of "${service}"`, database);
    // The code `invalid` keeps the cluster from blaming this node, and moving the volumes to another one.
    return cannot(`start replica ${slot}`, "invalid", reason);
  };
  const shared = mounts.filter(({ target }) => sharedTargets.includes(target));
  const [found] = await findDatabases(context, { mounts: shared, env });
  if (found !== undefined) throw refusal(found);
  return {
    async checkShare({ target, path }, signal) {
      if (!sharedTargets.includes(target)) return;
      const database = databaseAt(target, { env, imageRef }) ?? await databaseInShare(path, signal);
      if (database !== undefined) throw refusal({ name: database.name, target });
    },
  };
}

/**
 * Returns the file system locations that a workload can write to now or, if it is not running, after its next
 * start.
 */
async function writtenBy({ spec, record, container }: Workload, host: Host): Promise<FileLocation[]> {
  const targets = writtenMounts(record.request).map(({ target }) => target);
  if (targets.length === 0) return [];
  const mounted = container?.pid
    ? await locationsMountedBy(container.pid, isVm(spec) ? [SHARED_MOUNTS] : targets)
    : [];
  return mounted.length > 0 ? mounted : await requestedBy(record.request, host);
}

/** Returns the file system locations that a workload could write to if it started now. */
async function requestedBy(request: VmSpawnRequest, { volumes, table }: Host): Promise<FileLocation[]> {
  const locations = [];
  for (const { type, source, subpath } of writtenMounts(request)) {
    const [base] = await realPaths([type === "volume" ? volumes.dataPath(source) : source]);
    locations.push(...locationsAt(posix.join(base, subpath), table));
  }
  return locations;
}

function writtenMounts({ mounts }: VmSpawnRequest): VmSpawnRequest["mounts"] {
  return mounts.filter((mount) =>
    mount.type === "volume"
      ? isVolumeName(mount.source) && !mount.readOnly
      : dataPaths({ mounts: [mount] }).length > 0
  );
}
