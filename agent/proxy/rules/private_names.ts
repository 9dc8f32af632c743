/**
 * Keeps the internet away from private host names (`Destination.isPrivate`). Only the node that the client has
 * connected to decides, and it does so before it uses a route, so that a rejected request neither waits for a
 * workload nor wakes one.
 */

import type { ClientInfo, WorkerContext } from "../context.ts";
import type { Authority } from "../routing/authority.ts";

/** How a request has arrived. */
export interface Arrival {
  context: Pick<WorkerContext, "routes" | "clients">;
  client: ClientInfo;
  /** Returns the request's header fields by lower-case name. Called only if the peer may be a trusted proxy. */
  fields(): ReadonlyMap<string, string>;
}

/** Reports whether a host name is private, and the request for it may come from the internet. */
export function isConcealed(authority: Authority, { context, client, fields }: Arrival): boolean {
  return context.routes.isPrivate(client.hostPort, authority) &&
    !context.clients.isPrivate(client.mayBeProxy ? fields() : new Map(), client);
}

/** If {@linkcode isConcealed}, throws the `HttpError` for an unknown name, which does not reveal that the name exists. */
export function checkPrivateName(authority: Authority, arrival: Arrival): void {
  if (isConcealed(authority, arrival)) throw arrival.context.routes.unknownName(authority);
}
