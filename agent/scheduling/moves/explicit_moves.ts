import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { HomeRecords } from "../../storage/volumes/home_records.ts";
import type { Mover, MoveStep } from "./mover.ts";
import { returnsTo } from "./replica_failback.ts";

export interface ExplicitMovesOptions {
  view: Pick<ClusterView, "find">;
  homes: Pick<HomeRecords, "groupWith" | "isMovedAway" | "setMovedAway">;
}

/** Returns `hypercore move`: a move after which a workload with data does not return to its home by itself, until it has been there again. */
export function explicitMove(
  mover: Pick<Mover, "move">,
  { view, homes }: ExplicitMovesOptions,
): Mover["move"] {
  return async function* (idOrName, options) {
    const { sourceRequest } = view.find(idOrName).workload;
    const found = homes.groupWith(requestedVolumes(sourceRequest ?? { mounts: [] }));
    if (found === undefined) {
      return yield* announcingReturn(mover.move(idOrName, options), returnsTo(sourceRequest));
    }
    const { home, group: { volumes } } = found;
    let isAway = volumes.some((volume) => homes.isMovedAway(volume, home));
    // First, or the home would count the departure as its failure.
    if (![home.node, home.nodeId].includes(options.to)) await homes.setMovedAway(volumes, true);
    try {
      for await (const step of mover.move(idOrName, options)) {
        if (step.step === "moved") isAway = step.node !== home.node;
        const detail = `its folders on ${home.node} fail until it is moved back`;
        yield step.step === "moved" && isAway ? { ...step, detail } : step;
      }
    } finally {
      await homes.setMovedAway(volumes, isAway);
    }
  };
}

/** Tells at the end of a move that the replica will return to the node named `home`, if it has one. */
async function* announcingReturn(
  steps: AsyncIterable<MoveStep>,
  home: string | undefined,
): AsyncGenerator<MoveStep> {
  const detail =
    `it returns to its files on ${home}, unless that is cordoned or the service has a placement constraint`;
  for await (const step of steps) {
    yield step.step === "moved" && home !== undefined && step.node !== home ? { ...step, detail } : step;
  }
}
