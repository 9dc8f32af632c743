import { statfs } from "node:fs/promises";

/** The two resources of a file system. An inode is needed for each file, directory and symbolic link. */
export interface DiskAmount {
  bytes: number;
  inodes: number;
}

/** Size and free part of a file system. One without a limit of inodes, such as btrfs, reports none. */
export interface DiskLevel {
  free: DiskAmount;
  total: DiskAmount;
}

/**
 * Levels of the node's file systems to which containers write. `layers` and `volumes` are absent if the writable layers and the volumes
 * are on the file system of the data directory.
 */
export interface DiskLevels {
  data: DiskLevel;
  layers?: DiskLevel;
  volumes?: DiskLevel;
}

/** What a container takes of the node's file systems. A container's own file system does not count, because its size is fixed. */
export interface DiskUsage {
  /** Its writable layer. */
  layer: DiskAmount;
  /** Its writable volumes. */
  volumes: DiskAmount;
  /** Its log, and its files in /etc, such as `hosts`. */
  other: DiskAmount;
}

/** Bytes of a disk limit for each inode that it includes. */
export const BYTES_PER_INODE = 8_192;

/**
 * The features of ext4 in our disk images, for `mke2fs -O`; `none` drops those of the machine's mke2fs.conf. They are Debian 12's, because
 * an image can reach a node with older programs; see findings/resize2fs-breaks-orphan-file.sh.
 */
export const EXT4_FEATURES =
  "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg," +
  "sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/** Minimum reserve of inodes, unless that is more than a quarter of all. Fewer are used up before a workload can be stopped. */
const MIN_RESERVE_INODES = 32_768;

export const RESOURCES = ["bytes", "inodes"] as const;

/**
 * Deletes unused images until a file system has this many bytes free besides its reserve, or none are left. Never throws, so the caller
 * must read the level afterwards. Cheap if there is enough room.
 */
export type Reclaim = (disk: keyof DiskLevels, bytes: number) => Promise<void>;

/** Longest wait for a {@linkcode Reclaim}, milliseconds. The deletions continue afterwards. */
export const RECLAIM_MS = 300_000;

/** Returns how much of a resource must stay free, if the node reserves the fraction `share` of its disks. */
export function reserveOf(
  resource: keyof DiskAmount,
  { total, share }: { total: number; share: number },
): number {
  const least = resource === "inodes" && share > 0 ? Math.min(MIN_RESERVE_INODES, total / 4) : 0;
  return Math.max(share * total, least);
}

/** Reads the level of the file system that contains a path. Blocks that are reserved for root do not count as free. */
export async function diskLevelOf(path: string): Promise<DiskLevel> {
  const { bavail, blocks, bsize, ffree, files } = await statfs(path);
  return { free: { bytes: bavail * bsize, inodes: ffree }, total: { bytes: blocks * bsize, inodes: files } };
}

/** Returns the sum of amounts; zero for none. */
export function sumOf(...amounts: DiskAmount[]): DiskAmount {
  const sum = (resource: keyof DiskAmount) => amounts.reduce((total, each) => total + each[resource], 0);
  return { bytes: sum("bytes"), inodes: sum("inodes") };
}

/** Formats a size for messages, such as `50.0 MiB`. */
export function formatSize(bytes: number): string {
  return bytes < 2 ** 30 ? `${(bytes / 2 ** 20).toFixed(1)} MiB` : `${(bytes / 2 ** 30).toFixed(1)} GiB`;
}
