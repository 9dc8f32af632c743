import { type CallOptions, createContextKey, type HandlerContext } from "@connectrpc/connect";
import type { Scope } from "./scope.ts";

/** Permissions of a client, in ascending order: each role includes the permissions of the previous one. */
export type Role = "read" | "operate" | "admin";

const ROLES: readonly Role[] = ["read", "operate", "admin"];

/** Name and permissions of a client, determined by its token. */
export interface Principal {
  name: string;
  role: Role;
  /** Names of the applications and workloads that the client may use, see `Scope`. If absent, the client may use all workloads. */
  scope?: string;
  /** Domains, ports and images that the workloads in the scope may use. If absent, none are granted. */
  grants?: Grants;
  /** Set if a client with a scope may use the secrets, backups and volume exports in its scope. */
  managesData?: true;
  /** Set if a client with the role `read` may also read logs. */
  readsLogs?: true;
  /** Set if the role is `read` because the scope is suspended. */
  isSuspended?: true;
}

/**
 * What the workloads of a scoped token may use in addition to the names in the scope. See `ApiToken` in
 * token.proto.
 */
export interface Grants {
  domains: string[];
  ports: string[];
  images: string[];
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

/**
 * Returns whether a client is root on this node. Only root can read the token in the data directory, and no
 * other node accepts that token. An undefined client means that another member is calling, which has the same
 * rights.
 */
export function isRoot(client: Principal | undefined): boolean {
  return client === undefined || client === LOCAL || client === ANYONE;
}

/**
 * Returns whether a client has the role `admin`. Also true for an undefined client, which means that another
 * member is calling.
 */
export function isAdmin(client: Principal | undefined): boolean {
  return client === undefined || hasRole(client, "admin");
}

/** The client that has made an API call. */
export interface ApiClient {
  principal: Principal;
  /** IP address of the client. */
  host: string;
  /** The scope to which the client's token is limited. Absent if the client may use all workloads. */
  scope?: Scope;
}

/** Context key of {@linkcode ApiClient}. Set on calls from clients, but not on calls from other nodes. */
export const CLIENT = createContextKey<ApiClient | undefined>(undefined, { description: "calling client" });

/** Returns the name of a call's client. It is sent with forwarded calls, for the audit logs of other nodes. */
export function clientName(context: Pick<HandlerContext, "values">): string | undefined {
  return context.values.get(CLIENT)?.principal.name;
}

/** Returns a call's client; undefined if the caller is another node. */
export function principalOf(context: Pick<HandlerContext, "values">): Principal | undefined {
  return context.values.get(CLIENT)?.principal;
}

/** Returns the scope of a call's client; undefined if the client may use all workloads. */
export function scopeOf(context: Pick<HandlerContext, "values">): Scope | undefined {
  return context.values.get(CLIENT)?.scope;
}

/**
 * Returns the options for forwarding a client's call to another node. The forwarded call has no deadline, and
 * lasts for as long as the client waits.
 */
export function forwarded(context: Pick<HandlerContext, "values" | "signal">): CallOptions {
  return { signal: context.signal, timeoutMs: 0, headers: onBehalfOf(clientName(context)) };
}

/**
 * Returns the name of the token against which a call is counted in a concurrency limit (`Slots`), even if
 * another node has forwarded the call. Returns undefined for root's token from a data directory and for a
 * node's own calls, which may use all slots.
 */
export function slotHolder(context: Pick<HandlerContext, "values" | "requestHeader">): string | undefined {
  return holderOf(clientName(context) ?? clientOfCall(context.requestHeader));
}

/**
 * Returns the name under which a client's calls count towards a per-client concurrency limit (`Slots`).
 * Returns undefined for clients that are exempt from per-client limits.
 */
export function holderOf(name: string | undefined): string | undefined {
  return name === LOCAL.name || name === ANYONE.name ? undefined : name;
}

/**
 * Identifies the client that requested an operation. Nodes that are called during the operation record the client in their audit
 * logs.
 */
export interface OnBehalf {
  /** Name of the client that requested the operation; absent if this node acts on its own behalf. */
  by?: string;
}

const HEADER = "hypercore-client";
const NAME = /^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$/;

/** Returns the request headers that tell another node which client requested the operation. */
export function onBehalfOf(by: string | undefined): Record<string, string> {
  return by === undefined ? {} : { [HEADER]: by };
}

/**
 * Returns the name of the client on whose behalf another node makes a call; undefined if there is none. The name is not verified:
 * the calling node sends it in a header.
 */
export function clientOfCall(headers: Headers): string | undefined {
  const name = headers.get(HEADER);
  return name !== null && NAME.test(name) ? name : undefined;
}
