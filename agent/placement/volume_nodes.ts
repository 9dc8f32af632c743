import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../runtime/errors.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import { requestedVolumes } from "../workloads/mounts.ts";
import { dataIsOn } from "../volumes/node_volumes.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";

/** Dependencies of {@linkcode VolumeNodes}. */
export interface VolumeNodesParts {
  volumeRecords: Pick<VolumeRecords, "holders" | "ofSlot" | "registers">;
  view: Pick<ClusterView, "nodeName" | "withVolume">;
}

/** Restricts placement to the nodes that have the data of a workload's volumes. */
export class VolumeNodes {
  readonly #parts: VolumeNodesParts;

  constructor(parts: VolumeNodesParts) {
    this.#parts = parts;
  }

  /**
   * Returns the candidate that has the data of a workload's volumes, or all candidates if the volumes are new. If no candidate has
   * the data, or several have it, throws `precondition` with the location of the data.
   */
  withData<N extends { id: string; name: string }>(
    request: VmSpawnRequest,
    candidates: readonly N[],
  ): readonly N[] {
    const { volumeRecords, view } = this.#parts;
    const wanted = candidates.filter(({ id, name }) => ["", id, name].includes(request.node));
    let left = wanted;
    const ofSlot = request.replica === undefined ? [] : volumeRecords.ofSlot(request.replica.slotId);
    for (const volume of new Set([...requestedVolumes(request), ...ofSlot.map(({ name }) => name)])) {
      const recorded = volumeRecords.holders(volume);
      // The record of a new volume may arrive later than the state of the workload that uses it.
      const listed = recorded.length === 0 ? view.withVolume(volume) : undefined;
      // The workload of a lost node is still listed after its volume was given up.
      const user = listed?.isLive === false && volumeRecords.registers(volume).length > 0
        ? undefined
        : listed;
      const holders = (user === undefined ? recorded : [user]).map((holder) => ({
        ...holder,
        nodeName: nameOf(view, holder),
      }));
      if (holders.length === 0) continue;
      left = left.filter(({ id }) => holders.some(({ nodeId }) => nodeId === id));
      if (left.length === 0) throw refusal(`Cannot use volume "${volume}" on another node`, holders);
      if (left.length > 1) {
        throw refusal(`Cannot choose a node for volume "${volume}" without --node`, holders);
      }
    }
    return left === wanted ? candidates : left;
  }
}

/** Returns the current name of a volume's node or, if it is unknown, the name recorded at the volume's creation. */
function nameOf(
  view: VolumeNodesParts["view"],
  { nodeId, nodeName }: { nodeId: string; nodeName: string },
): string {
  const known = view.nodeName(nodeId);
  return known === nodeId ? nodeName : known;
}

function refusal(what: string, holders: Parameters<typeof dataIsOn>[0]): RuntimeError {
  return new RuntimeError("precondition", `${what}: ${dataIsOn(holders)}`);
}
