import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";

/**
 * Returns whether a move must stop a service's replica before starting the new one, even without volumes.
 * This includes services without ports that fail back to a home node: they move automatically, and may be
 * schedulers whose jobs would otherwise run twice.
 */
export function movesStopFirst({ replicas, stopFirst, template }: Service, staysAtHome: boolean): boolean {
  const hasPorts = Object.keys(template!.ports).length + template!.publish.length > 0;
  return replicas <= 1 && (stopFirst || (staysAtHome && !hasPorts));
}
