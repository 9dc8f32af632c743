/** E2B's host names: `api.DOMAIN` and `PORT-ID.DOMAIN`, where DOMAIN is the cluster's base domain. */

import type { Authority } from "../routing/authority.ts";
import type { SiteSettings } from "../types.ts";

export const API_LABEL = "api";
/** The port in the host name at which the SDKs run commands and move files. The agent serves it, not the sandbox. */
export const ENVD_PORT = 49_983;
/** Id of the route to the agent's listener for E2B's calls. */
export const E2B_ROUTE_ID = "e2b-api";
/**
 * Port of that listener, on loopback. The proxy sends API keys there also while the agent is down, so it is a port that
 * only root can open.
 */
export const E2B_LISTENER_PORT = 983;

/** Parses the first label of a sandbox's host name. The port may be out of range. */
export function sandboxHostOf(label: string): { port: number; id: string } | undefined {
  const match = /^(\d{1,5})-([0-9a-f]{32})$/.exec(label);
  return match ? { port: Number(match[1]), id: match[2] } : undefined;
}

/** Reports whether a host name is reserved, so that it leads to no workload's name, domain or port. */
export function isE2bHost(
  { hostname, label }: Authority,
  { e2bHosts, baseDomain }: Pick<SiteSettings, "e2bHosts" | "baseDomain">,
): boolean {
  if (e2bHosts === undefined) return false;
  const isReserved = label === API_LABEL ? e2bHosts.includes("api") : sandboxHostOf(label) !== undefined;
  return isReserved && hostname === `${label}.${baseDomain}`;
}
