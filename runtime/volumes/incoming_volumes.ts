import { basename } from "node:path";
import { allDone } from "../lib/async.ts";
import {
  directories,
  isDirectory,
  readIfExists,
  removeAll,
  syncDirectory,
  writeAtomically,
} from "../lib/files.ts";
import { type StoredVolume, TAKEN_FROM_FILE, type VolumeStore } from "./mod.ts";

/**
 * Name prefix of the directories of volumes that are still being received from another node. No valid volume
 * name begins with it.
 */
const INCOMING = ".incoming-";
/**
 * How long the partly received data of a volume is kept after its move to this node was abandoned, in
 * milliseconds.
 */
const KEPT_MS = 7 * 24 * 3_600_000;

/**
 * Copies of volumes that this node receives while a workload moves here. The sending node owns a volume until
 * the handover, the step at which ownership passes to this node.
 *
 * While a copy is incomplete or withdrawn, its directory has a prefix that is not valid in volume names, so
 * no workload can mount it. The directory of a complete copy is named after the volume, and contains a file
 * with the sender's id until the handover.
 */
export class IncomingVolumes {
  readonly #store: VolumeStore;

  constructor(store: VolumeStore) {
    this.#store = store;
  }

  /** Begins to receive a copy of a volume, or resumes an interrupted copy. Returns the directory of its files. */
  async begin(name: string): Promise<string> {
    await this.withdraw(name, { isRefused: true });
    const dir = this.#incoming(name);
    await Deno.mkdir(`${dir}/data`, { recursive: true, mode: 0o700 });
    await removeAll(`${dir}/${TAKEN_FROM_FILE}`);
    await Deno.utime(dir, new Date(), new Date()); // update the directory's time, so that `clean` does not delete it as an abandoned transfer
    return this.dataPath(name);
  }

  /** Returns the directory that holds the files of a volume while it is being received from another node. */
  dataPath(name: string): string {
    return `${this.#incoming(name)}/data`;
  }

  /**
   * Makes a completely received volume available to the workload that moves here. `from` is the id of the
   * sending node.
   */
  async complete(volume: StoredVolume, from: string): Promise<void> {
    const dir = this.#incoming(volume.name);
    await writeAtomically(`${dir}/${TAKEN_FROM_FILE}`, from);
    await Deno.rename(dir, this.#store.path(volume.name));
    await this.#store.put(volume);
    await syncDirectory(this.#store.dir);
  }

  /**
   * Returns the completely received copy of a volume that node `from` has sent, if this node has not taken
   * ownership of it yet. Also finds a copy that {@linkcode withdraw} has hidden from workloads.
   */
  async received(name: string, from: string): Promise<StoredVolume | undefined> {
    const path = this.#store.path(name);
    const volume = await this.#store.read(name, await isDirectory(path) ? path : this.#incoming(name));
    return volume.takenFrom === from ? volume : undefined;
  }

  /**
   * Takes ownership of a volume that was copied from the node `from`, after that node has handed it over.
   * Returns whether this node now owns the volume. Needs no free disk space.
   */
  async accept(name: string, from: string): Promise<boolean> {
    const path = this.#store.path(name);
    if (!await isDirectory(path)) {
      const dir = this.#incoming(name);
      if (await markOf(dir) !== from) return false;
      await Deno.rename(dir, path);
    }
    // Sync the directory's new name to disk before removing the file that names the sending node. Otherwise,
    // after a power failure the directory could have its temporary name and lack that file, and would look
    // like an incomplete transfer.
    await syncDirectory(this.#store.dir);
    const mark = await markOf(path);
    if (mark === undefined) return true;
    if (mark !== from) return false;
    await removeAll(`${path}/${TAKEN_FROM_FILE}`);
    await syncDirectory(path);
    return true;
  }

  /**
   * Hides a completely received copy of a volume from workloads, unless the sending node has already passed
   * ownership to this node.
   *
   * Set `isRefused` if it is certain that the sender keeps the volume. This node can then no longer accept
   * the copy, but a later move can reuse its files. Without `isRefused`, the outcome of the move is still
   * open, and {@linkcode accept} can still take ownership of the copy.
   */
  async withdraw(name: string, { isRefused }: { isRefused: boolean }): Promise<void> {
    const path = this.#store.path(name);
    if (await markOf(path) === undefined) return;
    const dir = this.#incoming(name);
    await removeAll(dir);
    await Deno.rename(path, dir);
    if (isRefused) await removeAll(`${dir}/${TAKEN_FROM_FILE}`);
  }

  /**
   * Cleans up the partly received volumes of abandoned moves, once their retention period is over. Only
   * renames them, and returns a function that deletes the data, which may take long. If that function is not
   * called, {@linkcode VolumeStore.clean} deletes the data later. Keeps the volumes of moves whose outcome is
   * unknown, because they may have the newest data.
   */
  async clean(nowMs: number): Promise<() => Promise<void>> {
    const deletions: (() => Promise<void>)[] = [];
    for (const name of await directories(this.#store.dir)) {
      if (!name.startsWith(INCOMING)) continue;
      const dir = `${this.#store.dir}/${name}`;
      const { mtime } = await Deno.stat(dir);
      const isNeeded = await markOf(dir) !== undefined;
      if (isNeeded || nowMs - (mtime?.getTime() ?? 0) <= KEPT_MS) continue;
      deletions.push(await this.#store.hideDirectory(dir));
    }
    return async () => {
      await allDone(deletions.map((deleteData) => deleteData()));
    };
  }

  #incoming(name: string): string {
    return `${this.#store.dir}/${INCOMING}${basename(this.#store.path(name))}`;
  }
}

function markOf(dir: string): Promise<string | undefined> {
  return readIfExists(`${dir}/${TAKEN_FROM_FILE}`);
}
