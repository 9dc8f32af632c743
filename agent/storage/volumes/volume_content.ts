import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";

/** The data of a volume that is about to be created. */
export interface VolumeContent extends Pick<StoredVolume, "workload" | "target"> {
  /** Disk space that the data needs in bytes, if known. */
  sizeBytes?: number;
  /** Further space on this node's disk that {@linkcode fill} needs while it runs, in bytes. */
  scratchBytes?: number;
  /** The services that will use the volume, if their applications are not stored yet. */
  services?: readonly Service[];
  /**
   * Returns those of the paths that are directories in the data. {@linkcode fill} must accept that they exist
   * already, and are empty.
   */
  directoriesAmong?: (paths: readonly string[]) => Promise<string[]>;
  /**
   * Writes the new volume's data to the subdirectory `data` of `dir`. That subdirectory may already be a
   * mount point, in which case `signal` aborts if the mount fails.
   */
  fill: (dir: string, signal?: AbortSignal) => Promise<void>;
}
