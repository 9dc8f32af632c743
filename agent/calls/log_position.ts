/**
 * Parses and formats positions in a workload's log on one node. A position is `OFFSET` or
 * `OFFSET@WRITTEN_MS`: the byte offset after a line, and the time of that line by the node's clock. The time
 * identifies the log that the offset refers to, because a workload can get a new container on the same node.
 */

import type { ContainerLog } from "../../runtime/engine.ts";
import { cannot } from "../../runtime/lib/errors.ts";

/**
 * The part of a container's log that starts at the byte offset `after`. `removedMs` selects the log of a
 * removed container.
 */
export interface LogRest {
  removedMs?: number;
  after?: number;
}

export function formatPosition(offset: number, writtenMs?: number): string {
  return writtenMs === undefined ? String(offset) : `${offset}@${Math.round(writtenMs)}`;
}

/**
 * Returns whether a client's read position lies in a container log that is older than the log created at
 * `createdMs` (milliseconds since the epoch).
 */
export function precedes(position: string, { createdMs }: Pick<ContainerLog, "createdMs">): boolean {
  return Number(position.split("@")[1] ?? Infinity) < Math.floor(createdMs);
}

/**
 * Returns the unread parts of a workload's logs after the position at which a client stopped reading, oldest
 * first. The last part is from the log identified by `removedMs`, or else from the newest log. Earlier logs
 * that belonged to another workload name or application are left out, because the client may not be allowed
 * to read them. Throws `invalid` for a malformed position.
 */
export function restsAfter(
  position: string,
  { logs, removedMs }: { logs: readonly ContainerLog[]; removedMs?: number },
): LogRest[] {
  const after = offsetOf(position);
  const endOf = (log: ContainerLog) => log.removedMs ?? Number.MAX_SAFE_INTEGER;
  const earlier = logs.filter((log) => endOf(log) <= (removedMs ?? Infinity))
    .sort((a, b) => endOf(a) - endOf(b));
  const last = earlier.pop();
  if (last === undefined || !precedes(position, last)) return [{ removedMs, after }];
  const first = earlier.findLastIndex((log) => !precedes(position, log));
  const rests = earlier.flatMap((log, index) =>
    index >= first && log.name === last.name && log.applicationId === last.applicationId
      ? { removedMs: log.removedMs, after: index === first ? after : 0 }
      : []
  );
  return [...rests, { removedMs, after: 0 }];
}

function offsetOf(position: string): number {
  const [, offset] = /^(\d{1,15})(?:@\d{1,15})?$/.exec(position) ?? [];
  if (offset !== undefined) return Number(offset);
  throw cannot(`accept after "${position.slice(0, 64)}"`, "invalid", "it is not a position in a log");
}
