import { randomBytes } from "node:crypto";
import { MAX_FORMER_OWNERS } from "./limits.ts";
import type { Settings } from "./offsite_records.ts";
import { type Mark, newestMark, type Snapshot } from "./snapshots.ts";
import { targetError } from "./target.ts";
import type { TargetRepository } from "./target_repository.ts";

/** The id of a cluster as a writer, and the ids whose marks it may replace. */
export type Ownership = Pick<Settings, "owner" | "formerOwners">;

/** Returns a new ownership that succeeds these ids, the latest first. */
export function newOwnership(formerOwners: readonly string[]): Ownership {
  return { owner: randomBytes(8).toString("hex"), formerOwners: formerOwners.slice(0, MAX_FORMER_OWNERS) };
}

/** Reports whether a cluster may write to a target with this mark, if need be after it has replaced the mark. */
export function mayWrite({ owner, formerOwners }: Ownership, mark: Mark | undefined): boolean {
  return mark === undefined || mark.owner === owner || formerOwners.includes(mark.owner);
}

/**
 * Makes sure that the newest mark among the `snapshots` of a target is the cluster's own, and returns it. Throws `precondition` if
 * another cluster has taken the target over.
 */
export async function claimTarget(
  repository: TargetRepository,
  { ownership, snapshots }: { ownership: Ownership; snapshots: readonly Snapshot[] },
): Promise<Mark> {
  const found = newestMark(snapshots);
  if (!mayWrite(ownership, found)) {
    const reason =
      'it was taken over by "recover" or "node lost" elsewhere, so this cluster writes there no more; ' +
      'set another target, or take it back with "offsite set --take-over"';
    throw targetError("precondition", { url: repository.target.url, reason });
  }
  if (found?.owner === ownership.owner) return found;
  const mark = { generation: (found?.generation ?? 0) + 1, owner: ownership.owner };
  await repository.mark(mark);
  return mark;
}
