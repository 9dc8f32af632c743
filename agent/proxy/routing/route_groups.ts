import type { Destination, RouteChanges, RouteGroup } from "../types.ts";

/** Key of the default route group, for routes that belong to no other group. */
export const UNGROUPED = "";

/** Returns the routes, outages and services of a route group as one list. */
export function destinationsOf({ routes, outages = [], services = [] }: RouteGroup): Destination[] {
  return [...routes, ...outages, ...services];
}

/** Returns the host ports on which the proxy must listen for a group of routes. */
export function hostPortsOf({ routes, outages = [] }: RouteGroup): number[] {
  return [...routes, ...outages].map(({ hostPort }) => hostPort);
}

/**
 * Stores each changed group of routes in `groups` under its key. Deletes a group that has no destinations
 * left.
 */
export function storeGroups(groups: Map<string, RouteGroup>, changes: RouteChanges): void {
  for (const [key, group] of changes) {
    if (destinationsOf(group).length > 0) groups.set(key, group);
    else groups.delete(key);
  }
}
