import { checkCopies } from "./mounts.ts";

/**
 * What an owner asks of a volume, and so of all volumes that fail over with it. Zero or absent means that nothing is asked.
 * A size is not among these options, because each volume has its own.
 */
export interface VolumeOptions {
  copies: number;
  /** The number of copies that must have a write before it is acknowledged. */
  minCopies: number;
  /** Whether the volume is a disk image even without mirrors, so that it supports snapshots. */
  snapshots?: boolean;
}

/** Returns the options in a request, whose fields have the same names. Throws `invalid` if one is out of range. */
export function volumeOptionsOf({ copies, minCopies, snapshots }: VolumeOptions): VolumeOptions {
  checkCopies(copies, minCopies);
  return { copies, minCopies, snapshots };
}
