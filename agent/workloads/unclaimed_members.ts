/** The members of pools that nobody has claimed. Nothing may enter them, and they give way to other workloads. */

import { cannot } from "../../runtime/lib/errors.ts";
import type { WorkloadSpec } from "../spec/mod.ts";
import { isPoolMember } from "../spec/pool_members.ts";
import { PAUSED } from "../spec/state_reasons.ts";
import type { WorkloadContext } from "./context.ts";
import { stopWorkload } from "./stopper.ts";
import type { Workload } from "./workload.ts";

export function isUnclaimed({ spec, claimedAtMs }: Workload): boolean {
  return isPoolMember(spec) && claimedAtMs === undefined;
}

/** Throws `precondition` for a member that nobody has claimed, and for a paused sandbox. `verb` is for the error, such as "exec in". */
export function requireEnterable(verb: string, workload: Workload): void {
  if (!isUnclaimed(workload) && workload.phase !== "paused") return;
  const reason = isUnclaimed(workload)
    ? `it is an unused member of pool "${workload.spec.job?.pool}"; claim a sandbox first`
    : PAUSED;
  throw cannot(`${verb} workload "${workload.id}"`, "precondition", reason);
}

/**
 * Returns the ids of the members whose resources another workload can have. Those that are being removed come
 * first. A new member, whose spec is `taker`, gets only theirs.
 */
export function yieldingIds({ workloads }: WorkloadContext, taker?: WorkloadSpec): string[] {
  const members = workloads.values().filter(({ spec }) => isPoolMember(spec)).toArray();
  const unclaimed = isPoolMember(taker) ? [] : members.filter(isUnclaimed).reverse();
  const stopping = members.filter(({ phase }) => phase === "stopping");
  return Array.from(new Set([...stopping, ...unclaimed]), ({ id }) => id);
}

/**
 * Allocates resources to a workload that fits only if members give way, and removes these members in the
 * background. Returns false if no member is in the way. Throws the refusal if the workload would still not fit.
 */
export function displaceMembers(
  context: WorkloadContext,
  { id, spec }: Pick<Workload, "id" | "spec">,
): boolean {
  const ids = yieldingIds(context, spec);
  const fitsWithout = (count: number) =>
    context.ledger.refusal(spec, new Set([id, ...ids.slice(0, count)])) === undefined;
  if (ids.length === 0 || fitsWithout(0)) return false;
  const refusal = context.ledger.refusal(spec, new Set([id, ...ids]));
  if (refusal !== undefined) throw refusal;
  removeUnclaimed(context, ids.slice(0, ids.findIndex((_, at) => fitsWithout(at + 1)) + 1));
  context.ledger.adopt(id, spec);
  return true;
}

/** Removes those of these workloads that are unclaimed members of this node, in the background. */
export function removeUnclaimed(context: WorkloadContext, ids: readonly string[]): void {
  for (const workload of ids.flatMap((id) => context.workloads.get(id) ?? []).filter(isUnclaimed)) {
    if (workload.phase === "stopping") continue;
    const stop = () => stopWorkload(context, workload, { graceMs: 0 });
    context.background("cannot remove a member of a pool yet", workload.id, stop);
  }
}
