import { basename, dirname } from "node:path";
import { openWithoutLinks } from "../files/foreign_trees.ts";
import { exists, syncDirectory } from "../lib/files.ts";
import { mountsOfPlace } from "./covers.ts";
import { PlaceMounts } from "./mod.ts";
import type { Entry } from "./place_calls.ts";
import { locationOf, type Place, type PlaceStore } from "./place_store.ts";

/** What a path has after the end of its place: the original, or nothing. A mount point is never left with nothing. */
export type Remains = "original" | "nothing";

/** Ends places, with or without an agent. After a failure the place stays, and the agent covers it again. */
export class PlaceEnding {
  readonly #store: PlaceStore;
  readonly #mounts: PlaceMounts;

  constructor(store: PlaceStore) {
    this.#store = store;
    this.#mounts = new PlaceMounts(store.dataDir);
  }

  /** Removes the mounts and the consent. Does nothing for an unknown id. `PlainCopy` leaves the live files instead. */
  async end(id: string, remains: Remains): Promise<void> {
    using _lock = await this.#store.lock(id);
    const stored = await this.#store.get(id);
    if (stored?.isPlaced) {
      const place = { ...stored, movedTo: mountsOfPlace(stored).failing?.path ?? stored.movedTo };
      if (place.isMountPoint) this.#mounts.unblock(place);
      else if (remains === "original" && place.original !== undefined) {
        using parent = openWithoutLinks(dirname(place.original));
        await this.#replace(place, { parent, name: basename(place.original) });
      } else if (await exists(dirname(locationOf(place)))) await this.#replace(place);
    }
    await this.#store.remove(id);
  }

  /** Puts a folder, or nothing, in the place of the mounts and the bare folder. */
  async #replace(place: Place, folder?: Entry): Promise<void> {
    const mounts = this.#mounts;
    const { calls } = mounts;
    using parent = openWithoutLinks(dirname(locationOf(place)));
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
}
