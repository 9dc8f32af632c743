import type { MessageInitShape } from "@bufbuild/protobuf";
import type { RebootStateSchema } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { Snapshot } from "./snapshot.ts";

/** Returns what `check --safe-to-reboot` needs besides the members and the volumes. */
export function rebootState(
  { headcount, homes = [], nodes }: Snapshot,
): MessageInitShape<typeof RebootStateSchema> {
  const failbacks = homes.filter(({ isLost }) => !isLost).flatMap(({ application, nodeId, groups }) => {
    // Ignore groups without a failback time. They stay away until an operator acts, or wait for a node or a
    // copy, which the caller can see for itself.
    const timesMs = groups.filter(({ isAway }) => isAway).map(({ returnsAtMs }) => returnsAtMs);
    const dueAtMs = Math.max(0, ...timesMs);
    return dueAtMs === 0 ? [] : { application, node: nodes.get(nodeId)?.name ?? nodeId, dueAtMs };
  });
  // Add the nodes that were shut down gracefully. They do not count toward the majority, but are expected
  // back.
  const stopped = [...nodes.values()].filter(({ life }) => life === "left");
  return { liveMemberCount: headcount.alive, memberCount: headcount.known + stopped.length, failbacks };
}
