import type { ChosenRoute, ReplicaSet } from "./routing/replica_set.ts";

/**
 * Returns the route to the replica that is specified in the client's cookie. Returns `route` if the service is not sticky, there is
 * no such cookie, or the replica no longer exists or cannot be reached.
 */
export function stick(route: ChosenRoute, cookies: string): ChosenRoute {
  const service = route.replica?.service;
  if (!service?.isSticky) return route;
  const slot = slotIn(cookies, service);
  return service.replicas.find((each) => each.slot === slot && each.load.failures === 0)?.route ?? route;
}

/**
 * Returns the Set-Cookie value that binds a client to its current replica (sticky session). Undefined if the service is not sticky
 * or the client already has this cookie. The cookie contains the replica's index instead of the workload id, because a replacement
 * with the same index has the same volumes.
 */
export function newCookie({ replica }: ChosenRoute, cookies: string): string | undefined {
  if (!replica?.service.isSticky || slotIn(cookies, replica.service) === replica.slot) return undefined;
  return `${nameOf(replica.service)}=${replica.slot}; Path=/; HttpOnly; SameSite=Lax`;
}

function slotIn(cookies: string, service: ReplicaSet): number | undefined {
  const prefix = `${nameOf(service)}=`;
  const found = cookies.split(";").map((cookie) => cookie.trim()).find((cookie) => cookie.startsWith(prefix));
  return found === undefined ? undefined : Number(found.slice(prefix.length));
}

/** Returns the name of a service's cookie. Contains the service's id, because browsers send a host's cookies to all its ports. */
function nameOf({ id }: ReplicaSet): string {
  return `hypercore-${id.replace("/", "-")}`;
}
