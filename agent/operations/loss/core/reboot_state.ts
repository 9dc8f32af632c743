import type { MessageInitShape } from "@bufbuild/protobuf";
import type { RebootStateSchema } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { Snapshot } from "./snapshot.ts";

/** Returns what `check --safe-to-reboot` needs besides the members and the volumes. */
export function rebootState(
  { headcount, homes = [], nodes }: Snapshot,
): MessageInitShape<typeof RebootStateSchema> {
  const failbacks = homes.filter(({ isLost }) => !isLost).flatMap(({ application, nodeId, groups }) => {
    // A group without a time stays away until an operator acts, or waits for a node or a copy, which the caller sees itself.
    const timesMs = groups.filter(({ isAway }) => isAway).map(({ returnsAtMs }) => returnsAtMs);
    const dueAtMs = Math.max(0, ...timesMs);
    return dueAtMs === 0 ? [] : { application, node: nodes.get(nodeId)?.name ?? nodeId, dueAtMs };
  });
  // A node that has shut down in order does not count toward the majority, but is expected back.
  const stopped = [...nodes.values()].filter(({ life }) => life === "left");
  return { liveMemberCount: headcount.alive, memberCount: headcount.known + stopped.length, failbacks };
}
