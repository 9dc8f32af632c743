import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { type GroupLookup, HomeGroups, isInGroup } from "./core/home_groups.ts";
import type { Mover } from "./mover.ts";

export interface ExplicitMovesOptions {
  view: Pick<ClusterView, "find">;
  apps: GroupLookup;
  volumeRecords: Pick<VolumeRecords, "homes" | "holders">;
}

/**
 * Returns the implementation of `hypercore move`. If an operator moves a workload off the node on which it
 * normally runs (its home node), it does not move back automatically. Automatic failback resumes once it has
 * been on that node again.
 */
export function explicitMove(mover: Pick<Mover, "move">, context: ExplicitMovesOptions): Mover["move"] {
  const { homes } = context.volumeRecords;
  return async function* (idOrName, options) {
    const found = groupOf(idOrName, context);
    if (found === undefined) return yield* mover.move(idOrName, options);
    const { home, group } = found;
    const detail = group.isCovered
      ? `its managed directories on ${home.node} are unavailable until it is moved back`
      : `it stays away from its home node ${home.node} until it is moved back` +
        (group.volumes.length === 0 ? " or replaced" : "");
    let isAway = homes.isMovedAway(found);
    // Before starting the move, record that an operator is moving the workload away from its home node.
    // Otherwise the home node would take the workload's departure for a failover.
    if (![home.node, home.nodeId].includes(options.to)) await homes.setMovedAway(found, true);
    try {
      for await (const step of mover.move(idOrName, options)) {
        if (step.step === "moved") isAway = step.node !== home.node;
        yield step.step === "moved" && isAway ? { ...step, detail } : step;
      }
    } finally {
      await homes.setMovedAway(found, isAway);
    }
  };
}

/**
 * Returns the replicas and volumes that move back together with a workload to its application's usual node
 * (the home node). Computes this group instead of reading that node's record of it, which can be outdated
 * after a deployment.
 */
function groupOf(idOrName: string, { view, apps, volumeRecords }: ExplicitMovesOptions) {
  const { homes } = volumeRecords;
  const request = view.find(idOrName).workload.sourceRequest;
  if (request === undefined) return undefined;
  const owner = homes.ofVolumes(requestedVolumes(request)) ?? request.replica;
  const home = owner && homes.nodeOf(owner.application);
  if (home === undefined || home.isLost) return undefined;
  const groups = new HomeGroups(apps, volumeRecords.holders().map(({ name }) => name));
  const group = groups.of(home, Date.now()).find((each) => isInGroup(request, each));
  return group && { home, group };
}
