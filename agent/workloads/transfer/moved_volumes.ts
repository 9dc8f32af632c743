import type { WorkloadContext } from "../context.ts";
import type { Workload } from "../workload.ts";

/** Returns the names of a workload's volumes, including those that its image declares. */
export async function volumesOf({ options }: WorkloadContext, { id, spec }: Workload): Promise<string[]> {
  return await options.volumes?.of({ id, mounts: spec.mounts }) ?? [];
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
  for (const name of await volumesOf(context, workload)) {
    await context.options.volumes?.taken.withdraw(name, { isRefused: !workload.isUndecided });
  }
}
