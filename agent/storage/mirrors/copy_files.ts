import { readdir } from "node:fs/promises";
import { diskLevelOf, formatSize, type Reclaim } from "../../../runtime/kernel/disk_level.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { exists, makeDirectory, removeAll, syncDirectory } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import type { BlockCopy, BlockStore, DeletedSpace } from "../../../runtime/mirror/contract.ts";
import { EXPORT_PORTS } from "../../../runtime/mirror/requirements.ts";
import type { VolumeCopy, VolumeStore } from "../../../runtime/volumes/mod.ts";
import type { LimitUse } from "../../spec/limits.ts";
import { randomId } from "../volumes/vote_store.ts";

/**
 * Directory with the files of the volume copies, next to the volumes. It cannot collide with a volume,
 * because no valid volume name begins with a dot.
 */
const DIR = ".mirrors";
/**
 * Pattern of the file name of a volume's copy: the volume id, the copy id, and the volume's generation and
 * epoch for which the copy was made.
 */
const FILE = /^([0-9a-f]{16})-([0-9a-f]{16})-(\d+)-(\d+)\.img$/;
/**
 * Prefix of the ids of disk images that are still being prepared, and are not yet listed as a copy of any
 * volume. See {@linkcode CopyFiles.openDraft}.
 */
const DRAFT = "new-";

export interface CopyFilesOptions {
  blocks: BlockStore;
  store: VolumeStore;
  /** Whether the operator has excluded this node from storing copies, with the tag `copies=no`. */
  isExcluded: boolean;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  reclaim?: Reclaim;
}

/**
 * The disk image files of the volume copies on this node. A file stays in place when this node switches
 * between primary and mirror.
 */
export class CopyFiles {
  /**
   * Lock per id of a volume copy. It is held while a caller is authorized and then accesses the copy, so that
   * nothing changes in between.
   */
  readonly lock = new KeyedLock();
  /**
   * Whether the machine is shutting down. The copies still serve the mounts that use them, but no new mount
   * or resync.
   */
  isDeparting = false;
  /** Whether the shutdown has closed the NBD exports, so that no copy may be exported to a primary any more. */
  isShutDown = false;
  readonly #options: CopyFilesOptions;
  readonly #dir: string;
  readonly #files = new Map<string, VolumeCopy>();

  private constructor(options: CopyFilesOptions) {
    this.#options = options;
    this.#dir = `${options.store.dir}/${DIR}`;
  }

  /**
   * Finds the disk images of the volume copies on this node, and unmounts any unfinished images that a
   * previous agent was still writing.
   */
  static async open(options: CopyFilesOptions): Promise<CopyFiles> {
    const files = new CopyFiles(options);
    const { blocks } = options;
    for (const id of await blocks.active()) if (id.startsWith(DRAFT)) await blocks.abort(id);
    for (const name of await exists(files.#dir) ? await readdir(files.#dir) : []) {
      const [, volumeId, id, generation, epoch] = FILE.exec(name) ?? [];
      if (id !== undefined) {
        files.#files.set(id, { id, volumeId, generation: Number(generation), epoch: Number(epoch) });
      }
    }
    return files;
  }

  list(): VolumeCopy[] {
    return [...this.#files.values()];
  }

  /** Reports whether a copy's file is on the disk. */
  async has(id: string): Promise<boolean> {
    const file = this.#files.get(id);
    return file !== undefined && await exists(this.#path(file));
  }

  /** Returns the copy with this id. Throws `not-found` if this node has no file for it. */
  get(id: string): BlockCopy {
    const file = this.#files.get(id);
    if (file === undefined) throw missingFile(id);
    return this.#options.blocks.copy(id, this.#path(file));
  }

  /**
   * Deletes unused container images until the copy `id` (or a new copy, without `id`) can grow to this many
   * bytes. This can take minutes.
   */
  async reclaim(bytes: number, id = ""): Promise<void> {
    const { reclaim, isExcluded } = this.#options;
    if (id === "" && isExcluded) return;
    await reclaim?.("volumes", bytes - await this.#takenBytes(id));
  }

  /** Returns why this node cannot store a new copy with this much data, with a remedy; undefined if it can. */
  async refusal(neededBytes: number): Promise<string | undefined> {
    const { blocks, isExcluded } = this.#options;
    if (isExcluded) return "it has the tag copies=no";
    if (this.isDeparting) return "it is shutting down";
    const freeBytes = await this.freeBytes();
    if (neededBytes >= freeBytes) {
      return `${formatSize(neededBytes)} are needed, ${formatSize(freeBytes)} are free`;
    }
    return await blocks.lacks();
  }

  /**
   * Returns which requirement this node lacks for volume copies, for example after a package
   * upgrade. Returns undefined if it lacks none.
   */
  async defect(): Promise<string | undefined> {
    const { blocks, isExcluded } = this.#options;
    const hasCopies = this.#files.size > 0;
    return isExcluded && !hasCopies ? undefined : await blocks.defect({ hasCopies });
  }

  /** Returns how many of the ports for mirrors are in use: one for each copy that is exported. */
  async portUse(): Promise<LimitUse> {
    let used = 0;
    for (const file of this.list()) {
      const { kind } = await this.#options.blocks.copy(file.id, this.#path(file)).mirror.state();
      if (kind !== "closed") used++;
    }
    const remedy = 'add a node, or keep fewer copies with "volume set --copies"';
    return { name: "ports for mirrors", used, max: EXPORT_PORTS.length, remedy };
  }

  /** Returns an error text if this node has no free port for another mirror, otherwise undefined. */
  async portRefusal(): Promise<string | undefined> {
    if (this.#files.size < EXPORT_PORTS.length) return undefined;
    const { name, used, max, remedy } = await this.portUse();
    return used < max ? undefined : `all ${max} ${name} are in use; ${remedy}`;
  }

  /** Returns the disk's free space in excess of its reserve, in bytes. */
  async freeBytes(): Promise<number> {
    return Math.max(0, (await this.room()).roomBytes);
  }

  /**
   * Returns three amounts in bytes: the space that the disk must keep free (`reserveBytes`), the space that
   * the volume copy `id` occupies (`takenBytes`), and the most that this copy may occupy (`roomBytes`).
   * `roomBytes` can be negative if other files have used up the reserve.
   */
  async room(id = ""): Promise<{ roomBytes: number; reserveBytes: number; takenBytes: number }> {
    const { store, diskReserve } = this.#options;
    await makeDirectory(store.dir, { mode: 0o700 });
    const takenBytes = await this.#takenBytes(id);
    const { free, total } = await diskLevelOf(store.dir);
    const reserveBytes = diskReserve * total.bytes;
    return { roomBytes: takenBytes + free.bytes - reserveBytes, reserveBytes, takenBytes };
  }

  /**
   * Returns how much disk space the files deleted inside each mounted disk image still occupy, by copy id.
   * Includes only the copies that do not return such space to the host's disk.
   */
  async deletedSpace(): Promise<Record<string, DeletedSpace>> {
    const found: Record<string, DeletedSpace> = {};
    for (const { id } of this.#files.values()) {
      const space = await this.get(id).deletedSpace?.();
      if (space !== undefined) found[id] = space;
    }
    return found;
  }

  async #takenBytes(id: string): Promise<number> {
    return await this.has(id) ? (await this.get(id).usage()).allocatedBytes : 0;
  }

  /**
   * Creates the disk image for a copy of a volume. Throws `already-exists` if this node already has that
   * copy.
   */
  async create(file: VolumeCopy, options: Parameters<BlockCopy["create"]>[0]): Promise<BlockCopy> {
    if (this.#files.has(file.id)) throw cannot(`create copy "${file.id}"`, "already-exists", "it exists");
    await makeDirectory(this.#dir, { mode: 0o700 });
    await this.#options.blocks.copy(file.id, this.#path(file)).create(options);
    this.#files.set(file.id, file);
    return this.get(file.id);
  }

  /**
   * Returns the draft disk image in a volume's directory: an image that is still being filled, and does not
   * count as a copy of the volume yet. The file need not exist. Disposing of the result unmounts the image
   * and stops its daemons.
   */
  openDraft(dir: string): { copy: BlockCopy } & AsyncDisposable {
    const { blocks } = this.#options;
    const id = DRAFT + randomId().slice(DRAFT.length);
    // Do not write blocks of zeros to the disk image. restic restores the holes of sparse files as zeros, and
    // not every storage backend frees that space again.
    const copy = blocks.copy(id, imageIn(dir), { skipsZeros: true });
    return { copy, [Symbol.asyncDispose]: () => blocks.abort(id) };
  }

  /**
   * Makes the newly filled disk image in a volume's directory the file of a volume copy, by renaming it. Does
   * nothing if the directory has no such image.
   */
  adopt(file: VolumeCopy, dir: string): Promise<void> {
    return this.lock.run(file.id, async () => {
      if (!await exists(imageIn(dir)) || await this.has(file.id)) return;
      await makeDirectory(this.#dir, { mode: 0o700 });
      await Deno.rename(imageIn(dir), this.#path(file));
      this.#files.set(file.id, file);
      await allDone([syncDirectory(this.#dir), syncDirectory(dir)]);
    });
  }

  /**
   * Stops the daemons of a volume's copy, and moves the copy's disk image into the volume directory `dir`.
   * This reverses {@linkcode adopt}. Does nothing if the copy does not exist.
   */
  moveTo(id: string, dir: string): Promise<void> {
    return this.lock.run(id, async () => {
      if (!await this.has(id)) return;
      await this.#options.blocks.abort(id);
      await Deno.rename(this.#path(this.#files.get(id)!), imageIn(dir));
      this.#files.delete(id);
      await allDone([syncDirectory(dir), syncDirectory(this.#dir)]);
    });
  }

  /**
   * Closes the NBD export through which the primary writes to a copy. First waits for the calls on that copy
   * that were authorized earlier.
   */
  closeExport(id: string): Promise<void> {
    return this.lock.run(id, () => this.get(id).mirror.close());
  }

  /** Permanently closes the NBD exports of all volume copies, because the machine is shutting down. */
  async shutDown(): Promise<void> {
    this.isShutDown = true;
    await allDone(this.list().map(({ id }) => this.closeExport(id)));
  }

  /** Hard-links a copy's file to `path`, so that its data survives {@linkcode remove}. */
  async link(file: VolumeCopy, path: string): Promise<void> {
    await this.#options.blocks.abort(file.id);
    await Deno.link(this.#path(file), path);
  }

  /**
   * Stops the QEMU daemons of a volume copy, and deletes its disk image. Does nothing if the copy does not
   * exist.
   */
  remove(id: string): Promise<void> {
    return this.lock.run(id, async () => {
      const file = this.#files.get(id);
      if (file === undefined) return;
      await this.#options.blocks.abort(id);
      await removeAll(this.#path(file));
      await syncDirectory(this.#dir);
      this.#files.delete(id);
    });
  }

  /** Aborts the mount of a copy immediately, if it is mounted. Pending writes then fail. */
  async abortMount(id: string): Promise<void> {
    if (this.#files.has(id)) await this.get(id).primary.abort();
    else await this.#options.blocks.abort(id);
  }

  #path({ volumeId, id, generation, epoch }: VolumeCopy): string {
    const name = `${volumeId}-${id}-${generation}-${epoch}.img`;
    if (FILE.test(name)) return `${this.#dir}/${name}`;
    throw cannot(`use copy "${id.slice(0, 64)}"`, "invalid", "the id is malformed");
  }
}

/**
 * Returns the path at which a new disk image is prepared in a volume's directory. The image stays there until
 * the volume's replicated state lists it as a copy.
 */
export function imageIn(dir: string): string {
  return `${dir}/image`;
}

/** Returns the error for a volume copy whose disk image file is missing on this node. */
export function missingFile(id: string): RuntimeError {
  return cannot(`use copy "${id}"`, "not-found", "its file is missing");
}
