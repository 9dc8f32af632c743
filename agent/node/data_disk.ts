/** A data directory on a disk of its own. Without that disk, its path leads to the system disk, where an agent would begin as a new node. */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { sleep } from "../../runtime/lib/async.ts";
import { readMountTable } from "../../runtime/volumes/mount_table.ts";
import { FORMAT_FILE } from "./data_format.ts";

/**
 * Folder of the system disk that has the folder `covers` for such a data directory, which links to it. So after a boot without the disk,
 * covered folders still fail instead of looking empty.
 */
export const BOOT_DATA_DIR = "/var/lib/hypercore-boot";
const POLL_MS = 1_000;

export interface DataDisk {
  dataDir: string;
  /** Mount point of its disk; absent for the system disk. */
  dataMount?: string;
}

/** Returns a sentence if the disk is not mounted, and else undefined. */
export function missingDisk({ dataDir, dataMount }: DataDisk): string | undefined {
  if (dataMount === undefined) return undefined;
  existsSync(`${dataDir}/${FORMAT_FILE}`); // makes an automounter mount it
  if (readMountTable().some(({ path, type }) => path === resolve(dataMount) && type !== "autofs")) {
    return undefined;
  }
  return `the disk of the data directory is not mounted at ${dataMount}`;
}

/** Waits until the disk is mounted. Returns false if the signal aborts first. */
export async function awaitDisk(disk: DataDisk, signal: AbortSignal): Promise<boolean> {
  while (!signal.aborted && missingDisk(disk) !== undefined) {
    await sleep(POLL_MS, signal).catch(() => {}); // only the signal rejects it
  }
  return !signal.aborted;
}

/** Returns the directory in which commands without an agent find this node's covers. */
export function managedDirectoriesRoot(dataDir: string): string {
  return !existsSync(`${dataDir}/${FORMAT_FILE}`) && existsSync(BOOT_DATA_DIR) ? BOOT_DATA_DIR : dataDir;
}
