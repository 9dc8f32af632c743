import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { RecordKey } from "../records/core/kinds.ts";
import { LEFT_PREFIX } from "../records/core/record.ts";
import type { Records } from "../records/records.ts";
import type { ClusterCore } from "../core/cluster_core.ts";
import type { StoredRequests } from "../core/contract.ts";
import type { SerfMember } from "./serf_member.ts";

/**
 * Number of nodes that record when a member leaves or rejoins. A single node is not enough, because it could
 * have just failed.
 */
const RECORDERS = 3;

export interface DepartureOptions {
  nodeId: string;
  membership: Pick<SerfMember, "members" | "listen">;
  core: Pick<ClusterCore, "lockManagers">;
  requestRecords: Pick<StoredRequests, "memberIds">;
  log: Log;
}

/**
 * Maintains a record "left/NODE" for each member that gossip reports as left, until the result is disposed.
 *
 * Gossip forgets a member after a day, and at each restart. After that, only the record distinguishes a
 * member that left from a member that failed. A failed member still counts when the majority is calculated.
 */
export function recordDepartures(records: Records, options: DepartureOptions): Disposable {
  const { nodeId, membership, core, requestRecords, log } = options;
  const isRecorder = (key: string) => core.lockManagers(key, RECORDERS).includes(nodeId);
  const warn = (error: unknown) =>
    log.warn("cannot record which members have left", { reason: reasonOf(error) });
  const removeOutdated = () => {
    const departures = records.list(LEFT_PREFIX);
    if (departures.length === 0) return;
    const members = new Set(requestRecords.memberIds());
    for (const { key } of departures) {
      const id = key.slice(LEFT_PREFIX.length);
      const status = membership.members().get(id)?.status;
      const isOutdated = status === "alive" || status === "failed" || !members.has(id);
      if (isOutdated && isRecorder(key)) records.remove(key).catch(warn);
    }
  };
  const stack = new DisposableStack();
  stack.defer(records.listen(LEFT_PREFIX, ({ value }) => value && removeOutdated()));
  stack.defer(membership.listen({
    members: removeOutdated,
    memberEvent({ id, status }) {
      const key: RecordKey = `${LEFT_PREFIX}${id}`;
      if (status !== "left" || id === nodeId || !isRecorder(key)) return;
      if (new Set(requestRecords.memberIds()).has(id)) records.put(key, Uint8Array.of(1)).catch(warn);
    },
  }));
  return stack;
}
