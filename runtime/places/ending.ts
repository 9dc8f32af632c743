import { statfs } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { formatSize } from "../disk_level.ts";
import type { ForeignFile } from "../files/foreign_trees.ts";
import { RuntimeError } from "../lib/errors.ts";
import { exists, removeAll, syncDirectory, syncFileSystem } from "../lib/files.ts";
import { FileHelper } from "../volumes/file_helper.ts";
import { volumeSize } from "../volumes/file_tools.ts";
import { CHANGED, EXACT_COPY } from "../volumes/rsync.ts";
import { openedPath } from "../volumes/sandbox.ts";
import { mountsOfPlace } from "./covers.ts";
import { PlaceMounts } from "./mod.ts";
import type { Entry } from "./place_calls.ts";
import { locationOf, type Place, type PlaceStore } from "./place_store.ts";

/** Options of rsync for a folder that lacks `nosuid,nodev`. */
const DISARMED = ["--no-devices", "--chmod=Fug-s", "--filter=-x security.capability"];

/** What a path has after the end of its place: a copy of the live files, the original, or nothing. A mount point is never left with nothing. */
export type Remains = "files" | "original" | "nothing";

/** Ends places, with or without an agent. After a failure the place stays, and the agent covers it again. */
export class PlaceEnding implements Disposable {
  readonly #store: PlaceStore;
  readonly #mounts: PlaceMounts;

  constructor(store: PlaceStore) {
    this.#store = store;
    this.#mounts = new PlaceMounts(store.dataDir);
  }

  /** Copies the files to a draft while they are in use. Throws `precondition` unless the place is live, and `exhausted` without room. */
  async prepare(place: Place, signal: AbortSignal): Promise<void> {
    this.#requireLive(place);
    if (place.isMountPoint) return;
    using drafts = await this.#openDrafts(place);
    using draft = this.#mounts.calls.openOrCreate({ parent: drafts, name: place.id });
    using files = await this.#mounts.openFiles(place);
    const neededBytes = await volumeSize(`${files.path}/.`, signal) -
      await volumeSize(`${draft.path}/.`, signal);
    const { bavail, bsize } = await statfs(draft.path);
    if (neededBytes > bavail * bsize) {
      const reason = `${formatSize(neededBytes)} are needed, and ${formatSize(bavail * bsize)} are free`;
      throw new RuntimeError("exhausted", `Cannot write the files of "${locationOf(place)}": ${reason}`);
    }
    await this.#copy(place, { target: draft, accepted: CHANGED, signal });
  }

  /** Deletes what {@linkcode prepare} has copied. */
  async discard(place: Place): Promise<void> {
    if (place.isMountPoint) return;
    using drafts = await this.#openDrafts(place);
    await removeAll(`${drafts.path}/${place.id}`);
  }

  /** Removes the mounts and the consent. Does nothing for an unknown id. For `files`, throws like {@linkcode prepare} and `PlaceMounts.seal`. */
  async end(id: string, { remains, signal }: { remains: Remains; signal: AbortSignal }): Promise<void> {
    using _lock = await this.#store.lock(id);
    const stored = await this.#store.get(id);
    if (stored?.isPlaced) {
      const place = { ...stored, movedTo: mountsOfPlace(stored).failing?.path ?? stored.movedTo };
      if (remains === "files") {
        await (place.isMountPoint ? this.#overwrite(place, signal) : this.#replaceByCopy(place, signal));
      } else if (place.isMountPoint) this.#mounts.unblock(place);
      else if (remains === "original" && place.original !== undefined) {
        using parent = this.#mounts.trees.openWithoutLinks(dirname(place.original));
        await this.#replace(place, { parent, name: basename(place.original) });
      } else if (await exists(dirname(locationOf(place)))) await this.#replace(place);
    }
    await this.#store.remove(id);
  }

  [Symbol.dispose](): void {
    this.#mounts[Symbol.dispose]();
  }

  async #replaceByCopy(place: Place, signal: AbortSignal): Promise<void> {
    this.#requireLive(place);
    using drafts = await this.#openDrafts(place);
    try {
      if (await drafts.stat(place.id) === undefined) await this.prepare(place, signal);
      using draft = drafts.open(place.id);
      await this.#mounts.seal(place);
      await this.#copy(place, { target: draft, signal });
      await this.#replace(place, { parent: drafts, name: place.id });
    } finally {
      await this.discard(place);
    }
  }

  /** Writes the files to the file system below the failing mount, which stays until they are complete. */
  async #overwrite(place: Place, signal: AbortSignal): Promise<void> {
    const mounts = this.#mounts;
    this.#requireLive(place);
    await mounts.seal(place);
    mounts.unblock(place);
    using original = mounts.trees.openWithoutLinks(locationOf(place));
    mounts.block(place);
    await this.#copy(place, { target: original, signal });
    mounts.unblock(place);
  }

  /** Puts a folder, or nothing, in the place of the mounts and the bare folder. */
  async #replace(place: Place, folder?: Entry): Promise<void> {
    const mounts = this.#mounts, { calls, trees } = mounts;
    using parent = trees.openWithoutLinks(dirname(locationOf(place)));
    const entry = { parent, name: basename(locationOf(place)) };
    mounts.unblock(place);
    try {
      using bare = calls.openOrCreate(entry);
      calls.setImmutable(bare, false);
      if (folder === undefined) calls.removeEmpty(entry);
      else calls.rename(folder, entry);
    } catch (error) {
      mounts.block(place);
      throw error;
    }
    await syncDirectory(parent.path);
  }

  async #copy(
    place: Place,
    { target, accepted, signal }: { target: ForeignFile; accepted?: readonly number[]; signal: AbortSignal },
  ): Promise<void> {
    using _present = await this.#mounts.openFiles(place);
    const data = this.#mounts.volumes.dataPath(place.volume);
    const args = [
      ...EXACT_COPY,
      ...DISARMED,
      "--delete",
      `${join(data, place.subpath)}/`,
      `${openedPath(target)}/`,
    ];
    await using rsync = new FileHelper("rsync", args, { readable: [data], opened: target, signal });
    await Promise.all([rsync.output.pipeTo(new WritableStream()), rsync.end({ accepted })]);
    await syncFileSystem(target.path, signal);
  }

  async #openDrafts(place: Place): Promise<ForeignFile> {
    using parent = this.#mounts.trees.openWithoutLinks(dirname(locationOf(place)));
    return await this.#mounts.openOriginals(parent);
  }

  #requireLive(place: Place): void {
    if (mountsOfPlace(place).cover !== undefined) return;
    const reason = 'they are not on this node now; "hypercore check" says where they are';
    throw new RuntimeError("precondition", `Cannot write the files of "${locationOf(place)}": ${reason}`);
  }
}
