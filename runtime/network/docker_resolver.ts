import type { VethLink } from "./cni.ts";
import { CONTAINER_INTERFACE } from "./interface_names.ts";

/**
 * Address of Docker's embedded name server, which configurations of nginx and HAProxy often hardcode. A
 * container routes this address to its node, which redirects the queries to its own name server at the
 * container's gateway address. Unlike in Docker, the container thus needs no firewall rules of its own, and
 * its port 53 stays free. See also runtime/vm/guest/init.sh.
 */
export const DOCKER_RESOLVER = "127.0.0.11";

/**
 * Shell command that lets a container route loopback addresses over its veth link. This is safe because the
 * only other end of that link is the node.
 */
export const ALLOW_RESOLVER_ROUTE = `echo 1 >/proc/sys/net/ipv4/conf/${CONTAINER_INTERFACE}/route_localnet`;

/**
 * Returns the `ip` command that routes {@linkcode DOCKER_RESOLVER} out of a container. The route goes into
 * the table `local`, because only there it can take precedence over 127.0.0.0/8.
 */
export function resolverRoute({ address, gateway }: VethLink): string {
  return `route add ${DOCKER_RESOLVER}/32 via ${gateway} src ${address} table local`;
}
