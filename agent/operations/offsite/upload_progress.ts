import type { SavedVolume } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import type { RepositoryFiles } from "../../storage/backups/repository.ts";
import type { OnPacks } from "../../storage/backups/restic_progress.ts";
import type { Operation, VolumeOperations } from "../../storage/volumes/operations.ts";

/** Size at which restic closes a pack, bytes. */
const FULL_PACK_BYTES = 16 << 20;

/** Shows the upload of one offsite backup. restic counts only packs, so the bytes are estimated from those that the backup has added. */
export class UploadProgress {
  /** By the name of the volume. */
  readonly #added = new Map<string, { packs: number; bytes: number }>();

  /** Returns access to the local repository that notes the packs which the backup of a volume adds. */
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

  /** Until disposal, lists an operation for the one of these volumes that restic is copying. */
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
      // After an interrupted upload, the target also lacks older packs.
      const totalBytes = total > packs ? bytes + (total - packs) * FULL_PACK_BYTES : bytes * total / packs;
      current.report({ doneBytes: done / total * totalBytes, totalBytes });
    };
    return { onPacks, [Symbol.dispose]: end };
  }
}
