import { existsSync } from "node:fs";
import { writeAtomically } from "../../../runtime/lib/files.ts";

/** Name of the marker file that `node remove` leaves in the data directory of the removed node. */
const REMOVED_FILE = "removed";

/** Thrown at startup if this node was removed or revoked. Restarting the agent would fail again. */
export class FormerMemberError extends Error {}

/**
 * Marks a data directory as belonging to a removed node. The mark is needed because the members that could
 * report the removal may be gone when the node starts again. It also makes the agent erase the cluster's
 * secrets (agent/node/erasure.ts), so it must be written only after the membership has ended.
 */
export async function markAsRemoved(dataDir: string): Promise<void> {
  await writeAtomically(`${dataDir}/${REMOVED_FILE}`, `${describe(dataDir)}\n`);
}

export function isMarkedAsRemoved(dataDir: string): boolean {
  return existsSync(`${dataDir}/${REMOVED_FILE}`);
}

/** Throws a {@linkcode FormerMemberError} if the data directory belongs to a removed node. */
export function refuseRemoved(dataDir: string): void {
  if (isMarkedAsRemoved(dataDir)) {
    throw new FormerMemberError(`Cannot start: ${describe(dataDir)}`);
  }
}

function describe(dataDir: string): string {
  return `this node was removed from its cluster; to join as a new node, run "hypercore uninstall", empty "${dataDir}", which deletes all data that is left there, and install with a new token`;
}
