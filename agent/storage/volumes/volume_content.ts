import type { StoredVolume } from "../../../runtime/volumes/mod.ts";

/** The data of a volume that is about to be created. */
export interface VolumeContent extends Pick<StoredVolume, "workload" | "target"> {
  /** Space that the data needs, if it is known. */
  sizeBytes?: number;
  /** Writes the data to the subdirectory `data` of a directory. That may be a mount point already; `signal` aborts if its mount fails. */
  fill: (dir: string, signal?: AbortSignal) => Promise<void>;
}
