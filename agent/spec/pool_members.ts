/**
 * A pool's members are jobs, so they never restart, move or fail over. A member is called `POOL--ID`. No client can
 * choose such a name, so the name alone tells the pool, also after the member's removal.
 */

import type { Job } from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/** Returns the name of the member with this workload id. */
export function memberName(pool: string, id: string): string {
  return `${pool}--${id}`;
}

/** Returns the pool in a member's name; undefined for any other name. */
export function poolOfMember(name: string): string | undefined {
  return /^(.+)--[0-9a-f]{12}$/.exec(name)?.[1];
}

/** Reports whether a request or spec is that of a pool's member. */
export function isPoolMember(workload: { job?: Partial<Pick<Job, "pool">> } | undefined): boolean {
  return Boolean(workload?.job?.pool);
}
