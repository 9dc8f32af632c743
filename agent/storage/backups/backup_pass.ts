import { cannot } from "../../../runtime/lib/errors.ts";
import type { RepositoryFiles } from "./repository.ts";
import type { Restic, ResticRun } from "./restic.ts";
import type { VolumeOperations } from "../volumes/operations.ts";

/** A volume, and the repository for its backup. */
export interface VolumeSource {
  volume: string;
  /** Parent of the volume's `data` directory. */
  dir: string;
  repository: string;
  files: RepositoryFiles;
  password: string;
  /** Id of the node that stores the repository. Absent if the repository is on this node. */
  nodeId?: string;
  /** Id of the parent snapshot: restic reads only the files that have changed since then. If absent, restic reads all files. */
  parent?: string;
  /** Tags of the snapshot. */
  tags?: readonly string[];
  /** The registry of running volume operations, in which the backup reports its progress. */
  operations?: VolumeOperations;
}

/** Backs up one volume with `restic backup`. Returns the id of the snapshot. */
export async function backUpFiles(
  { volume, dir, parent, tags = [], operations, ...source }: VolumeSource,
  { restic, signal, isDraft = false, onParentRead, ...run }:
    & Pick<ResticRun, "isReserved" | "onIndexListed">
    & {
      restic: Pick<Restic, "run">;
      signal: AbortSignal;
      /**
       * Whether this is a preliminary backup, for which an incomplete snapshot is accepted. Files can disappear
       * while restic reads them.
       */
      isDraft?: boolean;
      /**
       * Called when restic requests the parent snapshot. restic reads no files until the returned promise
       * resolves.
       */
      onParentRead?: () => Promise<void>;
    },
): Promise<string> {
  const args = [
    "backup",
    "--host",
    "hypercore",
    ...parent === undefined ? ["--force"] : ["--parent", parent],
    ...tags.flatMap((tag) => ["--tag", tag]),
    "data",
  ];
  const onSnapshotRead = async (name: string) => {
    if (name === parent) await onParentRead?.();
  };
  using operation = operations?.begin(volume, { kind: "backup" });
  const { isComplete, snapshots } = await restic.run(args, {
    ...source,
    ...run,
    cwd: dir,
    access: { readable: [`${dir}/data`] },
    signal,
    onSnapshotRead,
    onProgress: operation?.report,
  });
  const snapshot = snapshots.at(-1);
  if (snapshot === undefined || !(isComplete || isDraft)) {
    throw cannot(`back up volume "${volume}"`, "failed", "some of its files cannot be read");
  }
  return snapshot;
}
