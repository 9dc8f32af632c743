import { existsSync } from "node:fs";
import { writeAtomically } from "../../../runtime/lib/files.ts";

/** File in the data directory of a node that `node remove` has retired. */
const REMOVED_FILE = "removed";

/** Thrown at the start of a node that was removed or revoked. Another start would fail too. */
export class FormerMemberError extends Error {}

/** Marks a data directory as that of a removed node. The members that could tell it so may be gone by its next start. */
export async function markAsRemoved(dataDir: string): Promise<void> {
  await writeAtomically(`${dataDir}/${REMOVED_FILE}`, `${describe(dataDir)}\n`);
}

/** Throws a {@linkcode FormerMemberError} if a data directory is that of a removed node. */
export function refuseRemoved(dataDir: string): void {
  if (existsSync(`${dataDir}/${REMOVED_FILE}`)) {
    throw new FormerMemberError(`Cannot start: ${describe(dataDir)}`);
  }
}

function describe(dataDir: string): string {
  return `this node was removed from its cluster; to join as a new node, run "hypercore uninstall", empty "${dataDir}", which deletes all data that is left there, and install with a new token`;
}
