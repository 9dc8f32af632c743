import type { SavedVolume } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import type { RepositoryFiles } from "../../storage/backups/repository.ts";
import type { OnPacks } from "../../storage/backups/restic_progress.ts";
import type { Operation, VolumeOperations } from "../../storage/volumes/operations.ts";

/** Size at which restic finishes a pack file, in bytes. */
const FULL_PACK_BYTES = 16 << 20;

/**
 * Reports the upload progress of one offsite backup. restic counts only pack files, so the bytes are
 * estimated from the sizes of the packs that the backup has added.
 */
export class UploadProgress {
  /**
   * Number and total size of the restic pack files that this backup has added to the local repository, by
   * volume name.
   */
  readonly #added = new Map<string, { packs: number; bytes: number }>();

  /** Wraps the file access of the local repository, to count the pack files that a volume's backup adds. */
  noting(volume: string, files: RepositoryFiles): RepositoryFiles {
    return {
      ...files,
      write: (file, ...rest) => {
        const { packs = 0, bytes = 0 } = this.#added.get(volume) ?? {};
        if (file.type === "data") this.#added.set(volume, { packs: packs + 1, bytes: bytes + file.size });
        return files.write(file, ...rest);
      },
    };
  }

  /**
   * Shows an upload operation, with its progress, for whichever of these volumes restic is copying. Disposal
   * ends the operation.
   */
  follow(volumes: readonly SavedVolume[], operations: VolumeOperations): Disposable & { onPacks: OnPacks } {
    let current: Operation & { name: string } | undefined;
    const end = () => current?.[Symbol.dispose]();
    const onPacks: OnPacks = ({ snapshot, done, total }) => {
      const name = volumes.find((volume) => volume.snapshot.startsWith(snapshot))?.name;
      if (name === undefined || total === 0) return;
      if (current?.name !== name) {
        end();
        current = { ...operations.begin(name, { kind: "upload" }), name };
      }
      const { packs = 0, bytes = 0 } = this.#added.get(name) ?? {};
      // Estimate the total size of the upload. restic may have more pack files to copy than this backup has
      // added, because an earlier upload was interrupted. Count each of these as a full pack.
      const totalBytes = total > packs ? bytes + (total - packs) * FULL_PACK_BYTES : bytes * total / packs;
      current.report({ doneBytes: done / total * totalBytes, totalBytes });
    };
    return { onPacks, [Symbol.dispose]: end };
  }
}
