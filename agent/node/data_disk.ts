/**
 * Support for a data directory on a separate disk. If that disk is not mounted, the path leads to the system
 * disk, where the agent would wrongly start as a new node.
 */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { sleep } from "../../runtime/lib/async.ts";
import { readMountTable } from "../../runtime/volumes/mount_table.ts";
import { FORMAT_FILE } from "./data_format.ts";

/**
 * If the data directory is on a separate disk, its `covers` subdirectory (the state of the managed
 * directories) is kept in this directory on the system disk, behind a symbolic link. After a boot without the
 * data disk, the managed directories are then still known, and access to them fails instead of showing them
 * as empty.
 */
export const BOOT_DATA_DIR = "/var/lib/hypercore-boot";
const POLL_MS = 1_000;

export interface DataDisk {
  dataDir: string;
  /** Mount point of the data directory's disk. Absent if the directory is on the system disk. */
  dataMount?: string;
}

/** Returns an error message if the data directory's disk is not mounted, and undefined otherwise. */
export function missingDisk({ dataDir, dataMount }: DataDisk): string | undefined {
  if (dataMount === undefined) return undefined;
  existsSync(`${dataDir}/${FORMAT_FILE}`); // the result is unused: this access only triggers an automount of the disk
  if (readMountTable().some(({ path, type }) => path === resolve(dataMount) && type !== "autofs")) {
    return undefined;
  }
  return `the disk of the data directory is not mounted at ${dataMount}`;
}

/** Waits until the disk is mounted. Returns false if the signal aborts first. */
export async function awaitDisk(disk: DataDisk, signal: AbortSignal): Promise<boolean> {
  while (!signal.aborted && missingDisk(disk) !== undefined) {
    await sleep(POLL_MS, signal).catch(() => {}); // the sleep rejects only when the signal aborts, which ends the loop
  }
  return !signal.aborted;
}

/** Returns the directory in which commands that run without an agent find this node's managed directories. */
export function managedDirectoriesRoot(dataDir: string): string {
  return !existsSync(`${dataDir}/${FORMAT_FILE}`) && existsSync(BOOT_DATA_DIR) ? BOOT_DATA_DIR : dataDir;
}
