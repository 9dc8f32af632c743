import { existsSync } from "node:fs";
import { writeAtomically } from "../../../runtime/lib/files.ts";
import { RELEASE_FOLDERS } from "../../spec/advice.ts";

/** File in the data directory of a machine that the members have refused as a clone. */
export const CLONE_FILE = "cloned";

/** Marks a data directory as that of a clone. It would otherwise take the node's place as soon as the node's own agent restarts. */
export async function markAsClone(dataDir: string): Promise<void> {
  await writeAtomically(`${dataDir}/${CLONE_FILE}`, `${describeClone(dataDir)}\n`);
}

/** Throws an Error that names the ways out if a data directory is marked as that of a clone. */
export function refuseClone(dataDir: string): void {
  if (existsSync(`${dataDir}/${CLONE_FILE}`)) throw new Error(`Cannot start: ${describeClone(dataDir)}`);
}

/** Returns what has happened to a clone, and what its operator can do. */
export function describeClone(dataDir: string): string {
  return "another machine was running with this node's identity, so one of the two machines is a clone. " +
    `To make this machine a new node, ${RELEASE_FOLDERS}, empty "${dataDir}", which deletes its volumes and backups, and join with a token. ` +
    `To let this machine replace the other one, switch the other machine off for good, which discards its newer data, and delete "${dataDir}/${CLONE_FILE}"`;
}
