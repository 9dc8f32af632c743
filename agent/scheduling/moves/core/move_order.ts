import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { exclusiveShares } from "../../../spec/shares.ts";

/**
 * Returns whether a move must stop a service's replica before starting the new one, even if it has no
 * volumes.
 *
 * One such case is a service without ports that moves back to its usual node automatically. It may be a
 * scheduler, whose jobs would run twice if two instances overlapped.
 */
export function movesStopFirst(
  { replicas = 1, stopFirst, template }: Service,
  staysAtHome: boolean,
): boolean {
  const hasPorts = Object.keys(template.ports).length + template.publish.length > 0;
  if (exclusiveShares(template).length > 0) return true;
  return replicas <= 1 && (stopFirst || (staysAtHome && !hasPorts));
}
