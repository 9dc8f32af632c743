import type { ServedPort } from "../../../cluster/state/route_set.ts";
import { overlap, tcpPort } from "../../../spec/ports.ts";

const WEB_PORTS = [tcpPort(80), tcpPort(443)];
/** What each criterion adds to an affinity. Each outweighs all that follow it, since there are fewer than 2 ** 17 ports. */
const WEIGHTS = { webPort: 2 ** 19, homeWithOwnPort: 2 ** 18, port: 2, home: 1 };

/** What a node knows of the services behind the published ports. */
export interface ServiceView {
  /** The published ports of the whole cluster. */
  ports: readonly ServedPort[];
  /** Whether this node is the home of an application. */
  isHome: boolean;
  /** Reports whether a workload of this node publishes a port, and is starting or waits for its restart. */
  startsHere(port: ServedPort): boolean;
}

/**
 * Returns how much clients gain if they arrive at this node; 0 if nothing. A service sees a client's address only on the node at which the
 * client arrives, and only a home has the projects that have stayed in Docker. `subject` is that of the election.
 *
 * Ports 80 and 443 come first. Where the other ports are divided between a home and other nodes, the home wins, so that the address does not
 * tour the cluster while services return one by one. A service that crashes again and again keeps the address, but does not attract it.
 */
export function affinityOf(
  { ports, isHome, startsHere }: ServiceView,
  { subject, isHolder }: { subject: string; isHolder: boolean },
): number {
  const local = ports.filter((port) =>
    dependsOnHolder(port, subject) &&
    (port.targets.length > 0 ? port.targets.some(({ isLocal }) => isLocal) : isHolder && startsHere(port))
  );
  const web = WEB_PORTS.filter((each) => local.some((port) => overlap(port, each)));
  const hasOwnPort = local.some(({ targets }) => targets.every(({ isLocal }) => isLocal));
  return WEIGHTS.webPort * web.length + WEIGHTS.homeWithOwnPort * Number(isHome && hasOwnPort) +
    WEIGHTS.port * local.length + WEIGHTS.home * Number(isHome);
}

/** Reports whether the service of a port is on no live node, but is expected back. */
export function awaitsService(port: ServedPort, isLive: (nodeId: string) => boolean): boolean {
  return port.isSwitching === true && !port.targets.some(({ nodeId }) => isLive(nodeId));
}

/** The PROXY protocol carries a client's address across nodes, and a port on another address gets no clients from this one. */
function dependsOnHolder({ hasProxyProtocol, hostAddress }: ServedPort, subject: string): boolean {
  return !hasProxyProtocol && (hostAddress ?? subject) === subject;
}
