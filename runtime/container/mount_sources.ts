/**
 * Detects mounts of a running container whose host source was replaced, and changes the sources that the
 * container's next start will mount.
 */

import { posix } from "node:path";
import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import type { ReplacedMount } from "../contract/replaced_mounts.ts";
import type { ContainerMount } from "../engine.ts";
import { readIfThere } from "../kernel/kernel_files.ts";
import { sharedPath } from "../vm/specs.ts";
import { isDirectoryMount, mountsOf } from "../volumes/container_mounts.ts";
import { parseMountTable, readMountTable } from "../volumes/mount_table.ts";
import { isKernelPath } from "../volumes/names.ts";
import { findReplacedMounts, type RequestedMount } from "../volumes/replaced_sources.ts";
import { type EngineContext, findTask } from "./context.ts";
import { isProcessOf, processAgeMs } from "../kernel/processes.ts";
import { decodeJson, type EngineRecord, hostPathsOf, recordLabels, updateLabels } from "./record.ts";
import { originalSpec } from "./task_namespace.ts";

/**
 * Runtimes for which the container's mounts are visible in the host's kernel, in the mount table of the
 * task's process.
 */
const WITH_MOUNT_TABLE = ["runc", "crun", "vm"];

/**
 * Returns the mounts of a running container whose source path now leads to different files than the container
 * has mounted. Implements `ContainerEngine.replacedMounts`.
 */
export async function replacedMounts(
  context: Pick<EngineContext, "client" | "folders">,
  { container, record }: {
    container: Container;
    record: Pick<EngineRecord, "options" | "vm" | "pendingTargets">;
  },
): Promise<ReplacedMount[]> {
  if (!WITH_MOUNT_TABLE.includes(record.options.runtime.name)) return [];
  const spec = originalSpec(decodeJson(container.spec!) as Record<string, unknown>);
  const mounts: RequestedMount[] = [];
  for (const [index, mount] of mountsOf(spec).entries()) {
    if (!isDirectoryMount(mount) || mount.isOfImage || isKernelPath(mount.source)) continue;
    const { base, subpath } = context.folders.split(mount);
    if (subpath === "") continue;
    const realBase = await Deno.realPath(base).catch(() => base); // Resolving `base` fails if it is on a mirrored volume that is currently not mounted. Use the unresolved path then.
    mounts.push({
      source: posix.join(realBase, subpath),
      target: mount.destination,
      mountPoint: record.vm ? sharedPath(index) : mount.destination,
      isReadOnly: mount.options.includes("ro"),
      isInVolume: base !== "/",
    });
  }
  const process = mounts.length > 0 ? await findTask(context, container.id) : undefined;
  if (process?.status !== Status.RUNNING && process?.status !== Status.PAUSED) return [];
  const { pid } = process;
  const task = parseMountTable(await readIfThere(`/proc/${pid}/mountinfo`));
  // Verify that the pid still belongs to the container only now, after its mount table has been read. The
  // process may have exited in the meantime, and another process may have got its pid.
  if (task.length === 0 || !await isProcessOf(container.id, pid).catch(() => false)) return [];
  const startedAtMs = Date.now() - (processAgeMs(pid) ?? 0);
  const targets = record.pendingTargets?.pid === pid ? record.pendingTargets.targets : [];
  const pending = mounts.filter(({ target }) => targets.includes(target));
  const replaced = await findReplacedMounts(mounts.filter((mount) => !pending.includes(mount)), {
    root: `/proc/${pid}/root`,
    startedAtMs,
    node: readMountTable(),
    task,
  });
  // Also report the mounts whose source the root user has changed for the container's next start. Describe
  // their old source as deleted and empty, so that the restart does not ask for a confirmation of root's own
  // change.
  const relinked = { cause: "deleted", location: "", hasFiles: false } as const;
  return [
    ...replaced,
    ...pending.map(({ source, target, isReadOnly }) => ({ ...relinked, source, target, isReadOnly })),
  ];
}

/**
 * Changes the host paths of a container's bind mounts and the subpaths of its volumes, effective at its next
 * start. Implements `ContainerEngine.changeSources`.
 */
export async function changeSources(
  context: Pick<EngineContext, "client" | "folders">,
  { container, record, mounts, labels, signal }: {
    container: Container;
    record: EngineRecord;
    mounts: readonly ContainerMount[];
    labels: Record<string, string>;
    signal: AbortSignal;
  },
): Promise<void> {
  const byTarget = new Map(mounts.map((mount) => [mount.target, mount]));
  const spec = originalSpec(decodeJson(container.spec!) as Record<string, unknown>);
  const specMounts = mountsOf(spec).map((mount) => {
    const changed = byTarget.get(mount.destination);
    if (changed?.type === "bind") return { ...mount, source: changed.source };
    if (changed?.type !== "volume") return mount;
    return { ...mount, source: posix.join(context.folders.split(mount).base, changed.subpath ?? "") };
  });
  const options = {
    ...record.options,
    mounts: record.options.mounts?.map((mount) => byTarget.get(mount.target) ?? mount),
  };
  const { pid = 0 } = await findTask(context, container.id, signal) ?? {};
  const earlier = record.pendingTargets?.pid === pid ? record.pendingTargets : undefined;
  const pendingTargets = {
    pid,
    targets: [...new Set([...earlier?.targets ?? [], ...byTarget.keys()])],
    hostPaths: earlier?.hostPaths ?? hostPathsOf(record.options),
  };
  await updateLabels(context, container.id, {
    labels: { ...labels, ...recordLabels({ options, pendingTargets }) },
    spec: { ...spec, mounts: specMounts },
    container,
    signal,
  });
}
