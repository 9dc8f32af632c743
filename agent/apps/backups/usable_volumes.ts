/** Inputs for the checks that run on an application's volumes before a backup or restore. */

import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { commonDirectory, dataPaths } from "../../spec/directories.ts";
import { isWithin, requestedVolumes } from "../../spec/mounts.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { VolumePrimary } from "../../storage/volumes/volume_records.ts";
import { AppDirectories, type AppDirectoriesOptions } from "../managed_directories/app_directories.ts";
import { outdatedProblem } from "../origins/mount_rules.ts";
import { WAY_OUT } from "./restore_points.ts";
import type { Scope } from "../../rpc/scope.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

interface Check {
  application: string;
  action: string;
  store: AppDirectoriesOptions["store"];
  core: Pick<ClusterCore, "unreachable" | "list">;
  registers: Pick<Registers, "records">;
  scope?: Pick<Scope, "includes">;
}

/**
 * Throws unless each volume is known to be on exactly one reachable node, and the application's current data
 * is in the volumes rather than in Docker.
 */
export function requireUsable(
  volumes: readonly VolumePrimary[],
  { application, action, store, core, registers }: Check,
): void {
  const directories = new AppDirectories({ store, volumeRecords: registers.records }).of(application);
  const outdated = outdatedProblem(directories);
  if (outdated !== undefined) throw cannot(action, "precondition", outdated);
  const incomplete = directories.origins.find(({ volume, isIncomplete }) =>
    isIncomplete && volumes.some(({ name }) => name === volume)
  );
  if (incomplete !== undefined) {
    const reason = `a deployment has not finished copying data to volume "${incomplete.volume}"; ` +
      "repeat that deployment if it was interrupted";
    throw cannot(action, "precondition", reason);
  }
  for (const { id, name, nodeId, nodeName } of volumes) {
    if (volumes.some((other) => other.name === name && other.id !== id)) {
      throw cannot(
        action,
        "precondition",
        `two nodes have a volume "${name}"; "hypercore volume remove --node" deletes one with its data`,
      );
    }
    if (core.unreachable([nodeId]).length > 0) {
      const reason = `node "${nodeName}" with volume "${name}" is unreachable; ${WAY_OUT}`;
      throw cannot(action, "unavailable", reason);
    }
  }
}

/**
 * Throws `precondition` if a workload outside the application uses one of these volumes, because a restore
 * would also revert that workload's data.
 */
export function requireNoSharers(
  volumes: readonly string[],
  { application, action, core, registers, scope }: Check,
): void {
  const home = registers.records.homes.of(application);
  const directories = (home?.folders ?? []).filter(({ volume }) => volumes.includes(volume));
  for (const { nodeId, workload, workload: { sourceRequest: request } } of core.list()) {
    if (request === undefined || workload.status === "stopped" || hasEnded(workload)) continue;
    const owner = owningApplication(request) || workload.id;
    const binds = (path: string) =>
      request.mounts.some(({ type, source }) => type === "bind" && isWithin(source, path)) ||
      commonDirectory([path], dataPaths(request)) !== undefined;
    const mounted = requestedVolumes(request).filter((name) => volumes.includes(name));
    const directory = directories.find(({ path, volume }) =>
      mounted.includes(volume) || (nodeId === home!.nodeId && binds(path))
    );
    const used = directory?.path ?? mounted.at(0);
    if (used === undefined || owner === application) continue;
    if (scope?.includes(workload.id) === false) {
      const reason =
        `a workload outside this token's scope uses ${used} too; ask an administrator to restore it`;
      throw cannot(action, "precondition", reason);
    }
    const ways =
      `first run "${commandLine`hypercore stop ${owner}`}", or fetch single files with "hypercore cp --at"`;
    throw cannot(
      action,
      "precondition",
      `${owner} uses ${used} too, and the restore would roll back all files there; ${ways}`,
    );
  }
}

/**
 * Asks the voting nodes for the current replicated state of volumes. This node's own copy of that state may
 * be stale, because it is replicated with a delay.
 */
export function readRegisters(
  volumes: readonly { id: string }[],
  registers: Pick<Registers, "records" | "read">,
): Promise<Register[]> {
  const known = volumes.flatMap(({ id }) => registers.records.get(id) ?? []);
  return Promise.all(known.map(async (register) => (await registers.read(register)).value));
}
