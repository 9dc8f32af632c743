import { RuntimeError } from "../lib/errors.ts";
import { readIfExists } from "../lib/files.ts";

/** Device number of a disk. */
export interface BlockDevice {
  major: number;
  minor: number;
}

/**
 * Returns the disk that contains the file system of `path`. A partition is resolved to its disk, because the kernel
 * limits the I/O of whole disks only. Throws `precondition` for file systems that are not on a single disk, such as
 * btrfs and tmpfs.
 */
export async function blockDeviceOf(path: string): Promise<BlockDevice> {
  const { dev } = await Deno.stat(path);
  // Encoding of device numbers in glibc's gnu_dev_major and gnu_dev_minor.
  const [major, minor] = [(dev >>> 8) & 0xfff, (dev & 0xff) | ((dev >>> 12) & 0xfff00)];
  const dir = `/sys/dev/block/${major}:${minor}`;
  // The directory of a partition is inside that of its disk.
  const disk = await readIfExists(`${dir}/partition`) === undefined ? dir : `${dir}/..`;
  const [, diskMajor, diskMinor] = /^(\d+):(\d+)/.exec(await readIfExists(`${disk}/dev`) ?? "") ?? [];
  if (diskMajor !== undefined) return { major: Number(diskMajor), minor: Number(diskMinor) };
  throw new RuntimeError(
    "precondition",
    `Cannot limit I/O in "${path}": its file system is not on a single disk`,
  );
}
