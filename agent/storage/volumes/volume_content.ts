import type { StoredVolume } from "../../../runtime/volumes/mod.ts";

/** The data of a volume that is about to be created. */
export interface VolumeContent extends Pick<StoredVolume, "workload" | "target"> {
  /** Disk space that the data needs in bytes, if known. */
  sizeBytes?: number;
  /**
   * Writes the new volume's data to the subdirectory `data` of `dir`. That subdirectory may already be a
   * mount point, in which case `signal` aborts if the mount fails.
   */
  fill: (dir: string, signal?: AbortSignal) => Promise<void>;
}
