import { createContextKey, type HandlerContext } from "@connectrpc/connect";
import { clientOfCall } from "../peer/on_behalf.ts";
import type { Grants } from "../api/grants.ts";

/** Permissions of a client, in ascending order: each role includes the permissions of the previous one. */
export type Role = "read" | "operate" | "admin";

const ROLES: readonly Role[] = ["read", "operate", "admin"];

/** Name and permissions of a client, determined by its token. */
export interface Principal {
  name: string;
  role: Role;
  /** Name or name prefix of the workloads that the client may use, see `Scope`. If absent, the client may use all workloads. */
  scope?: string;
  /** Domains, ports and images that the workloads of the scope may have; none if absent. */
  grants?: Grants;
}

/** Principal of clients that use the token in the data directory. */
export const LOCAL: Principal = { name: "local", role: "admin" };
/** Principal of all clients if the agent requires no token. */
export const ANYONE: Principal = { name: "anyone", role: "admin" };

export function isRole(text: string): text is Role {
  return (ROLES as readonly string[]).includes(text);
}

/** Reports whether a principal has at least the given role. */
export function hasRole({ role }: Principal, needed: Role): boolean {
  return ROLES.indexOf(role) >= ROLES.indexOf(needed);
}

/** Client of a call. */
export interface ApiClient {
  principal: Principal;
  /** IP address. */
  host: string;
}

/** Context key of {@linkcode ApiClient}; set on calls from clients, not on those from other nodes. */
export const CLIENT = createContextKey<ApiClient | undefined>(undefined, { description: "calling client" });

/** Returns the name of a call's client. It is sent with forwarded calls, for the audit logs of other nodes. */
export function clientName(context: Pick<HandlerContext, "values">): string | undefined {
  return context.values.get(CLIENT)?.principal.name;
}

/**
 * Returns the name of the token for whose share of `Slots` a call counts, also if another node has forwarded it. Undefined for
 * the token in a data directory and for a node's own calls, which may take all slots.
 */
export function slotHolder(context: Pick<HandlerContext, "values" | "requestHeader">): string | undefined {
  const name = clientName(context) ?? clientOfCall(context.requestHeader);
  return name === LOCAL.name || name === ANYONE.name ? undefined : name;
}
