import type { ServedPort } from "../../../cluster/core/routing/route_set.ts";
import { overlap, tcpPort } from "../../../spec/ports.ts";

const WEB_PORTS = [tcpPort(80), tcpPort(443)];
/**
 * Weights of the criteria in a node's ingress affinity, the score for how much clients gain by connecting to
 * that node. Each criterion outweighs all later ones together. This holds although `port` is added once per
 * published port, because there are fewer than 2 ** 17 ports.
 */
const WEIGHTS = { webPort: 2 ** 19, homeNodeWithOwnPort: 2 ** 18, port: 2, home: 1 };

/** What a node knows about the services behind the published ports. */
export interface ServiceView {
  /** The published ports of the whole cluster. */
  ports: readonly ServedPort[];
  /**
   * Whether this node is the home node of any application, that is, the node on which the application
   * normally runs.
   */
  isHome: boolean;
  /**
   * Reports whether a workload on this node publishes the port and is currently starting or waiting to be
   * restarted.
   */
  startsHere(port: ServedPort): boolean;
}

/**
 * Returns this node's ingress affinity: a score for how much clients gain by connecting to this node, or 0 if
 * they gain nothing. `subject` identifies the election.
 *
 * Clients gain in two ways. A service sees a client's real address only if it runs on the node that the
 * client connects to. And Compose projects that still run in Docker are reachable only on a home node, the
 * node that an application normally runs on.
 *
 * Ports 80 and 443 count most. Next comes being a home node that alone serves some port, so that the floating
 * address does not hop around while services fail back one by one. A service that is restarting counts only
 * for the current owner, so a crash loop neither attracts nor repels the address.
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
  return WEIGHTS.webPort * web.length + WEIGHTS.homeNodeWithOwnPort * Number(isHome && hasOwnPort) +
    WEIGHTS.port * local.length + WEIGHTS.home * Number(isHome);
}

/**
 * Reports whether the service behind a port is temporarily unavailable: it runs on no live node, but is
 * expected back.
 */
export function awaitsService(port: ServedPort, isLive: (nodeId: string) => boolean): boolean {
  return port.isSwitching === true && !port.targets.some(({ nodeId }) => isLive(nodeId));
}

/**
 * Reports whether a port's service must run on the ingress node in order to see real client addresses. False
 * if the port uses the PROXY protocol, which carries the client's address across nodes. Also false if the
 * port is bound to an address other than the ingress address.
 */
function dependsOnHolder({ hasProxyProtocol, hostAddress }: ServedPort, subject: string): boolean {
  return !hasProxyProtocol && (hostAddress ?? subject) === subject;
}
