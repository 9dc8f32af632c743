import { readdir } from "node:fs/promises";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { exists, ignoreMissing, syncDirectory } from "../../../runtime/lib/files.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { VolumeStore } from "../../../runtime/volumes/mod.ts";

/**
 * The directory of a mirrored volume on its primary. The subdirectory `data` exists only while the volume is
 * mounted there, so that nothing mistakes an empty directory for the volume.
 *
 * While a plain directory is converted to a disk image or back, the files are both in the image and in the
 * subdirectory `plain`. The volume's replicated state says which of the two is current.
 */
export class VolumeDirectory {
  readonly data: string;
  readonly plain: string;
  readonly #store: VolumeStore;
  readonly #log: Log;

  constructor(readonly name: string, { store, log }: { store: VolumeStore; log: Log }) {
    this.data = store.dataPath(name);
    this.plain = `${store.path(name)}/plain`;
    this.#store = store;
    this.#log = log;
  }

  /**
   * Returns whether the volume's directory has the marker file `mirrored`. The data of a marked volume can be
   * in a disk image or in ordinary files. Only the volume's replicated state tells which of the two is
   * current.
   */
  async isMarkedAsMirrored(): Promise<boolean> {
    return (await this.#store.get(this.name))?.isMirrored === true;
  }

  /**
   * Returns whether the volume's directory belongs to the copy `copyId`, and contains the volume's files
   * directly rather than a mounted disk image.
   */
  async isPlain(copyId: string): Promise<boolean> {
    const volume = await this.#store.get(this.name);
    return volume?.copy?.id === copyId && !volume.isMirrored;
  }

  /**
   * Prepares the volume's directory for mounting a disk image: marks it as mirrored, and moves the volume's
   * files from the subdirectory `data` to `plain`.
   */
  async mark(): Promise<void> {
    await this.#store.mark(this.name, "mirrored", true);
    await Deno.rename(this.data, this.plain).catch(ignoreMissing);
    await syncDirectory(this.#store.path(this.name));
  }

  /**
   * Makes the volume a plain directory again: moves its files from the subdirectory `plain` back to `data`,
   * and removes the `mirrored` marker. Reverses {@linkcode mark}. Nothing may be mounted.
   */
  async unmark(): Promise<void> {
    await Deno.rename(this.plain, this.data).catch(ignoreMissing);
    await syncDirectory(this.#store.path(this.name));
    await this.#store.mark(this.name, "mirrored", false);
  }

  /**
   * Deletes the subdirectory `plain`, which has the volume's files outside the disk image during a
   * conversion. The deletion runs in the background.
   */
  async dropPlain(): Promise<void> {
    const deleteData = await this.#store.hideDirectory(this.plain);
    deleteData().catch((error) =>
      this.#log.error("cannot delete the old files of a volume after its conversion", {
        name: this.name,
        reason: reasonOf(error),
      })
    );
  }

  /**
   * Removes a volume's mount point after an unmount, if it is empty. It can contain files if a conversion to
   * a disk image was interrupted.
   */
  async dropMountPoint(): Promise<void> {
    if (await exists(this.data) && (await readdir(this.data)).length === 0) {
      await Deno.remove(this.data).catch(ignoreMissing);
    }
  }

  /**
   * Returns whether the volume's directory contains files outside the disk image, as left by an interrupted
   * conversion. Valid only after {@linkcode dropMountPoint}.
   */
  async hasPlainFiles(): Promise<boolean> {
    return await exists(this.plain) || await exists(this.data);
  }
}
