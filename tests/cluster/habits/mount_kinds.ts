import { MAX_CONTENT_BYTES } from "../../../cli/compose/limits.ts";

/** A way in which a service gets its data at /data: a row of the table. */
export interface MountKind {
  /** Source in the Compose file. */
  source: string;
  /** Whether the source is the data file. Otherwise that is `rows` in it. */
  isFile?: boolean;
  /** Size to which the original data file is padded, bytes. */
  sizeBytes?: number;
  /** Flags of the first deploy. */
  flags: string[];
  /** Whether the source is a covered folder, and so has the live files. */
  isCovered?: boolean;
}

const FILLED = { source: "./data", flags: ["--no-in-place"] };

/** The mounts whose data we copy. All others are compared with Docker, in tests/long/runbooks/. */
export const MOUNT_KINDS: Record<string, MountKind> = {
  "a volume from Docker": { source: "data", flags: ["--from-docker"] },
  "a filled folder": FILLED,
  "a small filled file": { ...FILLED, isFile: true },
  "a large filled file": { ...FILLED, isFile: true, sizeBytes: MAX_CONTENT_BYTES + 1 },
  "a covered project": { source: "./data", flags: ["--backup", "every=1h"], isCovered: true },
};
