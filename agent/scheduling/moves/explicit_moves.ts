import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { HomeRecords } from "../../storage/volumes/home_records.ts";
import type { Mover } from "./mover.ts";

export interface ExplicitMovesOptions {
  view: Pick<ClusterView, "find">;
  homes: Pick<HomeRecords, "groupWith" | "isMovedAway" | "setMovedAway">;
}

/** Returns `hypercore move`: a move after which a workload does not return to its home by itself, until it has been there again. */
export function explicitMove(
  mover: Pick<Mover, "move">,
  { view, homes }: ExplicitMovesOptions,
): Mover["move"] {
  return async function* (idOrName, options) {
    const found = homes.groupWith(
      requestedVolumes(view.find(idOrName).workload.sourceRequest ?? { mounts: [] }),
    );
    if (found === undefined) return yield* mover.move(idOrName, options);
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
