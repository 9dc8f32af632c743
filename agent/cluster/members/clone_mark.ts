import { existsSync } from "node:fs";
import { writeAtomically } from "../../../runtime/lib/files.ts";
import { RELEASE_DIRECTORIES } from "../../spec/advice.ts";

/** File in the data directory of a machine that the members have refused as a clone. */
export const CLONE_FILE = "cloned";

/**
 * Marks a data directory as belonging to a clone: a copied machine with another node's identity. Without the
 * mark, the clone could take over that identity while the real node's agent restarts.
 */
export async function markAsClone(dataDir: string): Promise<void> {
  await writeAtomically(`${dataDir}/${CLONE_FILE}`, `${describeClone(dataDir)}\n`);
}

/** Throws an Error that lists the remedies if the data directory is marked as belonging to a clone. */
export function refuseClone(dataDir: string): void {
  if (existsSync(`${dataDir}/${CLONE_FILE}`)) throw new Error(`Cannot start: ${describeClone(dataDir)}`);
}

/**
 * Returns a message that explains that this machine was rejected as a clone, and what the operator can do.
 */
export function describeClone(dataDir: string): string {
  return "another machine was running with this node's identity, so one of the two machines is a clone. " +
    `To make this machine a new node, ${RELEASE_DIRECTORIES}, empty "${dataDir}", which deletes its volumes and backups, and join with a token. ` +
    `To let this machine replace the other one, switch the other machine off for good, which discards its newer data, and delete "${dataDir}/${CLONE_FILE}"`;
}
