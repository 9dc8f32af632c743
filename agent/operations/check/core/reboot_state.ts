import type { MessageInitShape } from "@bufbuild/protobuf";
import type { RebootStateSchema } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { Snapshot } from "./snapshot.ts";

/**
 * Returns the pending failbacks and the member counts that decide the majority. `check --safe-to-reboot` uses
 * them to decide whether a node can be rebooted.
 */
export function rebootState(
  { headcount, homes = [], nodes }: Snapshot,
): MessageInitShape<typeof RebootStateSchema> {
  const failbacks = homes.filter(({ isLost }) => !isLost).flatMap(({ application, nodeId, groups }) => {
    // The times at which the services that currently run on other nodes will move back to the application's
    // home node. The time is zero for services that wait for an operator, a node or a volume copy; the caller
    // detects those waits by other means.
    const timesMs = groups.filter(({ isAway }) => isAway).map(({ returnsAtMs }) => returnsAtMs);
    const dueAtMs = Math.max(0, ...timesMs);
    return dueAtMs === 0 ? [] : { application, node: nodes.get(nodeId)?.name ?? nodeId, dueAtMs };
  });
  // Add the nodes that were shut down gracefully. They do not count toward the majority, but are expected
  // back.
  const stopped = [...nodes.values()].filter(({ life }) => life === "left");
  return { liveMemberCount: headcount.alive, memberCount: headcount.known + stopped.length, failbacks };
}
