/** The route from the proxy to the agent's listener for E2B's calls. */

import { sha256 } from "../../../runtime/lib/digests.ts";
import type { HostPort } from "../../config.ts";
import { E2B_LISTENER_PORT, E2B_ROUTE_ID } from "../../proxy/e2b/hosts.ts";
import { HTTPS_PORT, PLAIN_HTTP_PORT, type Route } from "../../proxy/mod.ts";
import { MAX_LIFE_MS } from "../../scheduling/pools/pool_request.ts";

/** Where the agent listens, and the key with which the proxy identifies itself there. */
export interface E2bEndpoint {
  address: HostPort;
  proxyKey: string;
}

/** Each node has a loopback address of its own, so that several agents can share a machine. */
export function e2bEndpoint(nodeId: string): E2bEndpoint {
  const host = [127, ...sha256(nodeId).subarray(0, 3).map((byte) => 1 + byte % 254)].join(".");
  return { address: { host, port: E2B_LISTENER_PORT }, proxyKey: crypto.randomUUID() };
}

/** These routes also open the ports for previews. Port 80 is for load balancers that terminate TLS. */
export function apiRoutes({ address: { host, port }, proxyKey }: E2bEndpoint, startedAtMs: number): Route[] {
  return [PLAIN_HTTP_PORT, HTTPS_PORT].map((hostPort) => ({
    id: E2B_ROUTE_ID,
    aliases: [],
    isHidden: true,
    hostPort,
    upstream: { kind: "tcp", hostname: host, port },
    proxyKey,
    startedAtMs,
    // A command can be silent for as long as its sandbox lives.
    responseTimeoutMs: MAX_LIFE_MS,
    idleTimeoutMs: MAX_LIFE_MS,
  }));
}
