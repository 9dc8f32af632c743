/**
 * The history of the images that have run on an application's data, from which the agent tells whether a
 * change returns to an earlier image. A history is ordered by each image's first start. Its time counts the
 * changes of the set of images in use, so it needs no clock.
 *
 * A *place* is data that a service can write to: the path of a host directory, "volume:ID/SUBPATH",
 * "share:ADDRESS", or "database:" and the place of a database that the service depends on.
 *
 * @module
 */
import type { ImageRun } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commonDirectory } from "../../../spec/directories.ts";
import { isWithin } from "../../../spec/mounts.ts";
import { isRecorded, isSameImage, type RunImage } from "../../core/image_versions.ts";

/** Maximum number of entries in a history for each service. The least recently used are dropped. */
export const MAX_RUNS_PER_SERVICE = 20;
/** Maximum number of entries in a history. */
export const MAX_RUNS = 256;

/** An entry of a history. */
export type Run = Omit<ImageRun, "$typeName">;

/** A service's image, and the places to which the service can write. */
export interface DataUse extends RunImage {
  places: string[];
}

/** Returns a history in which `uses` are the images in use. Returns `history` itself if that is no change. */
export function withUses(history: readonly Run[], uses: readonly DataUse[]): readonly Run[] {
  const latest = Math.max(0, ...history.map(({ until }) => until));
  const writers = uses.filter(({ places }) => places.length > 0);
  const useOf = (run: Run) => writers.find((use) => isSameUse(use, run));
  const added = writers.filter((use, at) =>
    ![...history, ...writers.slice(0, at)].some((run) => isSameUse(use, run))
  );
  if (added.length === 0 && history.every((run) => run.until === latest || useOf(run) === undefined)) {
    return history;
  }
  const now = latest + 1;
  const continued = history.map((run): Run => {
    const use = useOf(run);
    if (use === undefined) return run;
    const since = run.until === latest ? run.since : now;
    return { ...run, digest: run.digest || use.digest, since, until: now };
  });
  return limited([...continued, ...added.map((use) => ({ ...use, since: now, until: now }))]);
}

/**
 * Returns the history after a restore of the `restored` places to a time at which the services had the
 * `recorded` images. Later images no longer count for these places.
 */
export function afterRestore(
  history: readonly Run[],
  { recorded, restored }: { recorded: readonly RunImage[]; restored: readonly string[] },
): Run[] {
  return history.map((run, at) => {
    const isEarlier = history.slice(at).some((each) =>
      each.service === run.service && isRecorded(each, recorded)
    );
    if (isEarlier) return run;
    return { ...run, places: run.places.filter((place) => !restored.some((each) => isWithin(place, each))) };
  });
}

/**
 * Returns the latest image that is later than the image of `use`, and that has started on the same data since
 * that image last ran there. Returns undefined if there is none.
 */
export function laterRun(history: readonly Run[], use: DataUse): Run | undefined {
  const same = history.filter((run) => isSameImage(run, use));
  const own = same.filter(({ service }) => service === use.service);
  const runs = own.length > 0 ? own : same;
  if (runs.length === 0) return undefined;
  const overlap = (a: DataUse, b: DataUse) => commonDirectory(a.places, b.places) !== undefined;
  return history.slice(history.indexOf(runs[0])).findLast((later) => {
    if (same.includes(later) || !overlap(later, use)) return false;
    const onSameData = runs.filter((run) => overlap(run, later));
    // An image that is new to this data is earlier only than its own successors.
    if (onSameData.length === 0) return runs.some(({ service }) => service === later.service);
    return onSameData.every(({ until }) => until < later.since);
  });
}

function isSameUse(a: DataUse, b: DataUse): boolean {
  return a.service === b.service && isSameImage(a, b) && a.places.join("\n") === b.places.join("\n");
}

function limited(history: readonly Run[]): Run[] {
  const latestFirst = history.toSorted((a, b) => b.until - a.until);
  const dropped = [...Map.groupBy(latestFirst, ({ service }) => service).values()]
    .flatMap((runs) => runs.slice(MAX_RUNS_PER_SERVICE));
  const kept = new Set(latestFirst.filter((run) => !dropped.includes(run)).slice(0, MAX_RUNS));
  return history.filter((run) => kept.has(run));
}
