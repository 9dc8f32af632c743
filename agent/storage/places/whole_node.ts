/** What the commands about a whole node need from its covered folders. None of it needs the agent. */

import { exists } from "../../../runtime/lib/files.ts";
import { PlaceTransitions } from "../../../runtime/places/transitions.ts";
import { locationOf, PlaceStore } from "../../../runtime/places/place_store.ts";
import { adviseEndOfHome, RELEASE_FOLDERS } from "../../spec/advice.ts";
import { originalText } from "../../spec/home_text.ts";
import { PlaceMounts } from "../../../runtime/places/mod.ts";

export { blockAtBoot, endLeftJobs } from "../../../runtime/places/systemd.ts";

/** Returns why a node must keep its agent and its data directory, with the ways out; undefined if no folder is covered there. */
export async function placesObstacle(dataDir: string): Promise<string | undefined> {
  const placed = (await new PlaceStore(dataDir).list()).filter(({ isPlaced, original }) =>
    isPlaced || original
  );
  if (placed.length === 0) return undefined;
  const paths = placed.map((place) => `${locationOf(place)} (${place.application})`).join(", ");
  return `this node has covered folders: ${paths}; ${
    adviseEndOfHome("it")
  }; without the project or an agent, ${RELEASE_FOLDERS}`;
}

/** Ends all covered folders, and leaves their data in the volumes. Yields a sentence for each. */
export async function* releasePlaces(dataDir: string): AsyncGenerator<string> {
  const store = new PlaceStore(dataDir);
  const transitions = new PlaceTransitions(new PlaceMounts(dataDir));
  for (const place of await store.list()) {
    await transitions.end(place.id, "nothing");
    const state = place.isMountPoint ? "shows the stale files of its own file system again" : "is removed";
    if (place.isPlaced) yield `${locationOf(place)} ${state}; its data stays in the volume ${place.volume}`;
    if (place.original && await exists(place.original)) yield* originalText(place);
  }
}
