/**
 * Moments: volumes that are backed up together get the same time in their catalogs. Times are milliseconds since the epoch.
 *
 * @module
 */

/** Returns the times that are in all lists, oldest first. */
export function commonTimes([first = [], ...others]: readonly (readonly number[])[]): number[] {
  const sets = others.map((times) => new Set(times));
  return [...new Set(first)].filter((atMs) => sets.every((set) => set.has(atMs))).sort((a, b) => a - b);
}
