import { TUNNEL_INTERFACE } from "../interface_names.ts";
import { parseSubnet } from "../subnet.ts";
import { changesOf, type Commands } from "./commands.ts";
import { subnetsOf, type TunnelPlan } from "./contract.ts";

/** Routing protocol number that marks the agent's routes to other nodes; unassigned in linux/rtnetlink.h. */
export const ROUTE_PROTOCOL = 104;
/**
 * Routing metrics of the routes that the agent installs. They are high (low priority), so that they never
 * replace a route that the machine's owner has set.
 */
const PEER_METRIC = 30_000, RESERVED_METRIC = 30_001;

/** A route, as `ip -json route` lists it. */
export interface Route {
  dst: string;
  dev?: string;
  gateway?: string;
  prefsrc?: string;
  metrics?: { mtu?: number }[];
}

/**
 * Installs low-priority "unreachable" routes for exactly these networks, so that their packets never take the
 * default route. A route through the tunnel to a peer takes precedence. Returns whether any route was
 * changed.
 */
export async function reserveNetworks(commands: Commands, networks: readonly string[]): Promise<boolean> {
  const routes = await commands.list<Route>("ip", `-4 route show proto ${ROUTE_PROTOCOL} type unreachable`);
  const [present, wanted] = [routes.map(({ dst }) => dst), networks].map((all) =>
    new Map(all.map((cidr) => [`unreachable ${cidr} metric ${RESERVED_METRIC}`, `proto ${ROUTE_PROTOCOL}`]))
  );
  return await commands.batch("ip", changesOf("route", { present, wanted }));
}

/**
 * Routes exactly the peers' subnets into the tunnel, whose interface has the MTU `mtu`. Returns whether any
 * route was changed.
 */
export async function routePeers(commands: Commands, plan: TunnelPlan & { mtu: number }): Promise<boolean> {
  const listed = `-4 route show proto ${ROUTE_PROTOCOL} dev ${TUNNEL_INTERFACE}`;
  const routes = await commands.list<Route>("ip", listed);
  const present = new Map(routes.map(entryOf));
  const mtus = new Map(routes.map(({ dst, metrics }) => [dst, metrics?.[0]?.mtu]));
  const wanted = new Map(plan.peers.flatMap((peer) => {
    const { subnet, mtu = mtus.get(subnet) ?? plan.mtu } = peer;
    const metrics = mtu < plan.mtu ? [{ mtu }] : [];
    const gateway = plan.kind === "vxlan" ? parseSubnet(subnet).gateway : undefined;
    return subnetsOf(peer).map((dst) => entryOf({ dst, gateway, prefsrc: plan.gateway, metrics }));
  }));
  return await commands.batch("ip", changesOf("route", { present, wanted }));
}

function entryOf({ dst, gateway, prefsrc, metrics }: Route): [string, string] {
  const mtu = metrics?.[0]?.mtu;
  const optional = `${gateway ? ` via ${gateway} onlink` : ""}${mtu ? ` mtu ${mtu}` : ""}`;
  return [
    `${dst} dev ${TUNNEL_INTERFACE} metric ${PEER_METRIC}`,
    `proto ${ROUTE_PROTOCOL} src ${prefsrc}${optional}`,
  ];
}
