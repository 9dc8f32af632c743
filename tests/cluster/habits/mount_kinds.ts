import { MAX_CONTENT_BYTES } from "../../../cli/compose/limits.ts";

/** A way in which a service gets its data at /data: a row of the table. */
export interface MountKind {
  /** Source in the Compose file, in which `$PROJECT` is the first checkout and `$SRV` a folder of the nodes. Absent for an anonymous volume. */
  source?: string;
  /** Whether the source is the data file. Otherwise that is `rows` in it. */
  isFile?: boolean;
  /** Size to which the original data file is padded, bytes. */
  sizeBytes?: number;
  /** Whether the service also mounts another path, so that both share a volume. */
  hasNeighbor?: boolean;
  /** Flags of the first deploy. */
  flags?: string[];
  /** Whether the data has left its source for a volume. Other mounts follow their source, as in Docker. */
  isConverted?: boolean;
  /** Whether the source shows the live files. Mirrors in memory have no file system for that; see tests/long/clusters/covered_folder_test.ts. */
  isInPlace?: boolean;
}

export const MOUNT_KINDS: Record<string, MountKind> = {
  "a named volume": { source: "data" },
  "an anonymous volume": {},
  "a volume from Docker": { source: "data", flags: ["--from-docker"], isConverted: true },
  "a folder of the project": { source: "./data", isConverted: true },
  "a folder of the project by its absolute path": { source: "$PROJECT/data", isConverted: true },
  "a small file of the project": { source: "./data", isFile: true, isConverted: true },
  "a large file of the project": {
    source: "./data",
    isFile: true,
    sizeBytes: MAX_CONTENT_BYTES + 1,
    isConverted: true,
  },
  "a folder in a shared volume": { source: "./data", hasNeighbor: true, isConverted: true },
  "a small file in a shared volume": { source: "./data", isFile: true, hasNeighbor: true, isConverted: true },
  "a mirrored folder of a node in a shared volume": {
    source: "$SRV/data",
    flags: ["--copies", "2"],
    hasNeighbor: true,
    isConverted: true,
  },
  "a folder of a node": { source: "$SRV/data" },
  "a mirrored folder of a node": {
    source: "$SRV/data",
    flags: ["--copies", "2", "--no-in-place"],
    isConverted: true,
  },
  "a folder of the project in place": {
    source: "./data",
    flags: ["--in-place"],
    isConverted: true,
    isInPlace: true,
  },
  "a folder of a node in place": {
    source: "$SRV/data",
    flags: ["--backup", "every=1h"],
    isConverted: true,
    isInPlace: true,
  },
  "a mirrored file of a node": {
    source: "$SRV/data",
    isFile: true,
    flags: ["--copies", "2"],
    isConverted: true,
  },
};
