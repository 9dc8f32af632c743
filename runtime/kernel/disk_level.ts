import { statfs } from "node:fs/promises";

/**
 * An amount of a file system's two resources, bytes and inodes. Each file, directory and symbolic link needs
 * an inode.
 */
export interface DiskAmount {
  bytes: number;
  inodes: number;
}

/**
 * Total and free capacity of a file system. A file system without an inode limit, such as btrfs, reports zero
 * inodes.
 */
export interface DiskLevel {
  free: DiskAmount;
  total: DiskAmount;
}

/**
 * Total and free capacity of the node's file systems that containers write to. `layers` and `volumes` are
 * absent if the writable layers and the volumes are on the file system of the data directory.
 */
export interface DiskLevels {
  data: DiskLevel;
  layers?: DiskLevel;
  volumes?: DiskLevel;
}

/**
 * The disk space and inodes that a container uses on the node's file systems. If the container has a disk
 * limit, its dedicated file system is not counted, because that space is allocated in advance and cannot
 * grow.
 */
export interface DiskUsage {
  /** Usage of the container's writable layer. */
  layer: DiskAmount;
  /** Usage of the container's writable volumes. */
  volumes: DiskAmount;
  /** Usage of the container's log and of its generated files in /etc, such as `hosts`. */
  other: DiskAmount;
}

/**
 * Bytes per inode of a container's disk limit. A limit of N bytes also allows N divided by this number of
 * inodes.
 */
export const BYTES_PER_INODE = 8_192;

/**
 * The ext4 features of our disk images, for `mke2fs -O`. The leading `none` drops the features set in the
 * machine's mke2fs.conf. The list matches Debian 12, because an image can move to a node with older tools;
 * see tools/upstream-bugs/resize2fs-breaks-orphan-file.sh.
 */
export const EXT4_FEATURES =
  "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg," +
  "sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/**
 * Minimum number of inodes that workloads must leave free, capped at a quarter of all inodes. With fewer, a
 * workload could use up the rest before the agent can stop it.
 */
const MIN_RESERVE_INODES = 32_768;

export const RESOURCES = ["bytes", "inodes"] as const;

/**
 * Deletes unused images until a file system has `bytes` free in addition to its reserve, or until no unused
 * image is left. Never throws, so the caller must check the free space afterwards. Cheap if there is already
 * enough free space.
 */
export type Reclaim = (disk: keyof DiskLevels, bytes: number) => Promise<void>;

/**
 * How long to wait for a {@linkcode Reclaim}, in milliseconds. The deletion of images continues in the
 * background after that.
 */
export const RECLAIM_MS = 300_000;

/**
 * Returns how many bytes or inodes must stay free on a disk. `share` is the fraction of the disk that the
 * node keeps free.
 */
export function reserveOf(
  resource: keyof DiskAmount,
  { total, share }: { total: number; share: number },
): number {
  const least = resource === "inodes" && share > 0 ? Math.min(MIN_RESERVE_INODES, total / 4) : 0;
  return Math.max(share * total, least);
}

/**
 * Returns the total and free capacity of the file system that contains a path. Blocks that are reserved for
 * root do not count as free.
 */
export async function diskLevelOf(path: string): Promise<DiskLevel> {
  const { bavail, blocks, bsize, ffree, files } = await statfs(path);
  return { free: { bytes: bavail * bsize, inodes: ffree }, total: { bytes: blocks * bsize, inodes: files } };
}

/** Returns the sum of the amounts, or zero if there are none. */
export function sumOf(...amounts: DiskAmount[]): DiskAmount {
  const sum = (resource: keyof DiskAmount) => amounts.reduce((total, each) => total + each[resource], 0);
  return { bytes: sum("bytes"), inodes: sum("inodes") };
}

/** Formats a size for messages, such as `50.0 MiB`. */
export function formatSize(bytes: number): string {
  return bytes < 2 ** 30 ? `${(bytes / 2 ** 20).toFixed(1)} MiB` : `${(bytes / 2 ** 30).toFixed(1)} GiB`;
}
