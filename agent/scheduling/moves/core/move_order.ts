import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";

/**
 * Reports whether a move must stop the replica of a service before its successor starts, even without volumes. Services that stay at a
 * home move without being asked to. One without ports may be a scheduler, whose jobs would then run twice.
 */
export function movesStopFirst({ replicas, stopFirst, template }: Service, staysAtHome: boolean): boolean {
  const hasPorts = Object.keys(template!.ports).length + template!.publish.length > 0;
  return replicas <= 1 && (stopFirst || (staysAtHome && !hasPorts));
}
