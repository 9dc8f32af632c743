import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { WorkloadContext } from "./context.ts";
import { volumeNames } from "../spec/mounts.ts";
import type { Workload } from "./workload.ts";

/** Returns the names of a workload's volumes, including those that its image declares, and those of its group that move with it. */
export async function volumesOf(
  { options }: WorkloadContext,
  { id, spec, record }: Workload,
): Promise<string[]> {
  const own = await options.volumes?.of({ id, mounts: spec.mounts }) ?? [];
  return [...new Set([...own, ...record.groupVolumes ?? []])];
}

/** Returns the workloads that mount one of these volumes and have not ended permanently, or that move with one. */
export function usersOfAny({ workloads }: WorkloadContext, names: readonly string[]): Workload[] {
  return [...workloads.values()].filter(({ spec, record }) =>
    record.outcome === undefined &&
    [...volumeNames(spec.mounts), ...record.groupVolumes ?? []].some((name) => names.includes(name))
  );
}

/** Throws `unavailable` if one of these volumes is about to leave this node. What a new workload wrote to it would stay behind. */
export function requireStaying({ workloads }: WorkloadContext, names: readonly string[]): void {
  for (const { hold } of names.length > 0 ? workloads.values() : []) {
    const name = hold?.volumes.find((each) => names.includes(each));
    if (name === undefined) continue;
    throw new RuntimeError("unavailable", `Cannot use volume "${name}": it is being moved to another node`);
  }
}

/**
 * Deletes this node's volumes of a workload that has moved to another node, after the new node has confirmed that it has them.
 * Throws if the new node does not respond.
 */
export async function discardVolumes(context: WorkloadContext, workload: Workload): Promise<void> {
  const { volumes, log } = context.options;
  const { id, record: { givenTo } } = workload;
  const names = await volumesOf(context, workload);
  const accepted = await context.transfers().accept(givenTo!, names);
  for (const name of names) {
    if (accepted.includes(name)) {
      await volumes?.handover.discard(name);
      continue;
    }
    log.warn("a volume stays, because the node that took it over does not have it", { id, volume: name });
  }
}

/** Makes a workload's received volumes unavailable on this node, because the sender has not handed them over. */
export async function withdrawVolumes(context: WorkloadContext, workload: Workload): Promise<void> {
  const names = await volumesOf(context, workload);
  await context.options.volumes?.handover.withdraw(names, { isRefused: !workload.isUndecided });
}
