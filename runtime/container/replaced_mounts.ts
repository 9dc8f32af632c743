import { posix } from "node:path";
import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import { sharedPath } from "../vm/specs.ts";
import { isDirectoryMount, mountsOf } from "../volumes/container_mounts.ts";
import { parseMountTable, readMountTable } from "../volumes/mount_table.ts";
import { isKernelPath } from "../volumes/names.ts";
import { findReplacedMounts, type ReplacedMount, type RequestedMount } from "../volumes/replaced_sources.ts";
import { type EngineContext, findTask } from "./context.ts";
import { readIfThere } from "./lost_processes.ts";
import { isProcessOf, processAgeMs } from "./processes.ts";
import { decodeJson, type EngineRecord } from "./record.ts";
import { originalSpec } from "./task_namespace.ts";

/** Runtimes whose task has the container's mounts in the node's kernel. */
const WITH_MOUNT_TABLE = ["runc", "crun", "vm"];

/** Implements `ContainerEngine.replacedMounts`. */
export async function replacedMounts(
  context: Pick<EngineContext, "client" | "folders">,
  { container, record }: { container: Container; record: Pick<EngineRecord, "options" | "vm"> },
): Promise<ReplacedMount[]> {
  if (!WITH_MOUNT_TABLE.includes(record.options.runtime.name)) return [];
  const spec = originalSpec(decodeJson(container.spec!) as Record<string, unknown>);
  const mounts: RequestedMount[] = [];
  for (const [index, mount] of mountsOf(spec).entries()) {
    if (!isDirectoryMount(mount) || mount.isOfImage || isKernelPath(mount.source)) continue;
    const { base, subpath } = context.folders.split(mount);
    if (subpath === "") continue;
    const realBase = await Deno.realPath(base).catch(() => base); // a mirrored volume may be away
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
  // Checked after reading, because the process may have ended and its pid may have been reused.
  if (task.length === 0 || !await isProcessOf(container.id, pid).catch(() => false)) return [];
  const startedAtMs = Date.now() - (processAgeMs(pid) ?? 0);
  return await findReplacedMounts(mounts, {
    root: `/proc/${pid}/root`,
    startedAtMs,
    node: readMountTable(),
    task,
  });
}
