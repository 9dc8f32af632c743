import type { Replica } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";

/** Workloads that move together. `dependencies` are names of services in the application of `replica`. */
type Group = readonly {
  replica?: Pick<Replica, "application" | "service">;
  dependencies?: readonly string[];
}[];

/**
 * Returns the first of the `waiting` groups whose dependencies neither wait nor are `moving`; undefined if
 * there is none. A replica that started during the move of its database would fail, and so would its own move.
 * Groups that share volumes can depend on each other in a cycle, which the first of them breaks.
 */
export function nextToMove<G extends Group>(waiting: readonly G[], moving: readonly G[]): G | undefined {
  const isHeldUp = (group: G) =>
    group.some(({ replica, dependencies = [] }) =>
      dependencies.length > 0 &&
      [...moving, ...waiting].some((others) =>
        others !== group &&
        others.some(({ replica: other }) =>
          other?.application === replica!.application && dependencies.includes(other.service)
        )
      )
    );
  return waiting.find((group) => !isHeldUp(group)) ?? (moving.length === 0 ? waiting.at(0) : undefined);
}
