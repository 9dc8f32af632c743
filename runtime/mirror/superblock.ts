/**
 * The superblock fields that decide whether an ext4 file system must be checked or grown; see the kernel's
 * Documentation/filesystems/ext4/super.rst.
 */
export interface Superblock {
  /** Whether the kernel has recorded an error, or `resize2fs` was interrupted, since the last check. */
  hasErrors: boolean;
  /**
   * Number of errors that the kernel has recorded in this ext4 file system since its last file system check.
   */
  errorCount: number;
  /**
   * Size in bytes of the largest device that this file system already fills. It can exceed the file system's
   * size, because ext4 omits a last block group that is too small for its metadata.
   */
  filledBytes: number;
}

const [START, LENGTH] = [1_024, 1_024];
const STATE_ERRORS = 2;
/** The inode flag `+j`, with which ext4 journals a file's data. */
export const JOURNAL_DATA_FLAG = 0x4000;
/**
 * Number of blocks that `resize2fs` requires in a last block group besides the tables: two bitmaps, a
 * superblock, and 50 for data.
 */
const SPARE_BLOCKS = 53;

/**
 * Reads the superblock of a device. For a mounted file system, pass the loop device and not its backing file,
 * because only the loop device shows the kernel's cached, current superblock.
 */
export async function readSuperblock(device: string): Promise<Superblock> {
  const bytes = new Uint8Array(START + LENGTH);
  using file = await Deno.open(device);
  await file.read(bytes);
  const view = new DataView(bytes.buffer, START);
  const u16 = (at: number) => view.getUint16(at, true);
  const u32 = (at: number) => view.getUint32(at, true);
  const blocks = u32(0x4);
  const blockBytes = 1_024 << u32(0x18);
  const groups = blocks / u32(0x20);
  const inodeTableBytes = u32(0x28) * u16(0x58);
  const descriptorBytes = (groups + 1) * u16(0xfe);
  const reservedBlocks = u16(0xce);
  const state = u16(0x3a);
  const errorCount = u32(0x194);
  const groupBytes = inodeTableBytes + descriptorBytes + (reservedBlocks + 1 + SPARE_BLOCKS) * blockBytes;
  return {
    hasErrors: (state & STATE_ERRORS) !== 0 || errorCount > 0,
    errorCount,
    filledBytes: blocks * blockBytes + (Number.isInteger(groups) ? groupBytes : 0),
  };
}

/**
 * Returns whether the root directory of an unmounted file system has {@linkcode JOURNAL_DATA_FLAG}. The flag is
 * set when the image is created, so the journal need not be replayed first. See group_descr.rst and inodes.rst.
 */
export async function hasJournaledRoot(device: string): Promise<boolean> {
  using file = await Deno.open(device);
  const read = async (offset: number, length: 2 | 4) => {
    const bytes = new Uint8Array(4);
    await file.seek(offset, Deno.SeekMode.Start);
    await file.read(bytes.subarray(0, length));
    return new DataView(bytes.buffer).getUint32(0, true);
  };
  // All our images have blocks of 4 KiB, so the group descriptors begin in the second block.
  const blockBytes = 4_096;
  const inodeTable = await read(blockBytes + 0x8, 4) * blockBytes;
  const rootInode = inodeTable + await read(START + 0x58, 2);
  return (await read(rootInode + 0x20, 4) & JOURNAL_DATA_FLAG) !== 0;
}
