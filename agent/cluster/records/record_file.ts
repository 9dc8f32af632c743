import { dirname } from "node:path";
import { DISK_FULL, isDiskFull } from "../../../runtime/lib/errors.ts";
import { syncDirectory, writeAtomically } from "../../../runtime/lib/files.ts";

/** Storage for a node's records: a file, or memory in tests. */
export interface RecordDisk {
  /** Returns the content of the file; undefined if it does not exist. */
  read(): Promise<Uint8Array | undefined>;
  /** Appends bytes. Resolves after they are synced to disk. If an error occurs, the content is unchanged. */
  append(bytes: Uint8Array): Promise<void>;
  /**
   * Replaces the content of the file. Takes the next piece from `pieces` only after the previous piece is
   * written. Syncs the file to disk, and returns the new size in bytes.
   */
  replace(pieces: Iterable<Uint8Array>): Promise<number>;
  /** Saves a copy of the file. Called when the file is found to be damaged. */
  setAside(): Promise<void>;
}

/** File name suffix for the copy of a damaged record file. Only the latest copy is kept. */
const DAMAGED_SUFFIX = ".damaged";

/** File in which a node stores its records; readable by the owner only. */
export class RecordFile implements RecordDisk {
  readonly path: string;
  readonly #makeSpace: (() => Promise<void> | undefined) | undefined;
  #size = 0;
  /** Whether a failed write may have left partial data at the end of the file. */
  #isTorn = false;

  /**
   * Creates a handle for the file that stores the cluster's records. `makeSpace` frees some space if the disk
   * is full, because a node must be able to store removals and revocations even then.
   */
  constructor(path: string, makeSpace?: () => Promise<void> | undefined) {
    this.#makeSpace = makeSpace;
    this.path = path;
  }

  async read(): Promise<Uint8Array | undefined> {
    try {
      const bytes = await Deno.readFile(this.path);
      this.#size = bytes.length;
      return bytes;
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw error;
    }
  }

  async append(bytes: Uint8Array): Promise<void> {
    try {
      await this.#append(bytes);
    } catch (error) {
      if (!isDiskFull(error)) throw error;
      await this.#makeSpace?.();
      await this.#append(bytes).catch((cause) => {
        throw isDiskFull(cause) ? new Error(DISK_FULL, { cause }) : cause;
      });
    }
  }

  async #append(bytes: Uint8Array): Promise<void> {
    using file = await Deno.open(this.path, { write: true, create: true, mode: 0o600 });
    try {
      if (this.#isTorn) await file.truncate(this.#size);
      await file.seek(this.#size, Deno.SeekMode.Start);
      for (let rest = bytes; rest.length > 0;) rest = rest.subarray(await file.write(rest));
      await file.syncData();
      if (this.#size === 0) await syncDirectory(dirname(this.path));
    } catch (error) {
      this.#isTorn = await file.truncate(this.#size).then(() => false, () => true);
      throw error;
    }
    this.#isTorn = false;
    this.#size += bytes.length;
  }

  async replace(pieces: Iterable<Uint8Array>): Promise<number> {
    let size = 0;
    const counted = Iterator.from(pieces).map((piece) => {
      size += piece.length;
      return piece;
    });
    await writeAtomically(this.path, ReadableStream.from(counted), { draft: `${this.path}.new` });
    this.#isTorn = false;
    return this.#size = size;
  }

  async setAside(): Promise<void> {
    await Deno.copyFile(this.path, `${this.path}${DAMAGED_SUFFIX}`);
  }
}
