/**
 * Decides which workloads the emulated Docker socket lists with their labels. Reverse proxies such as Traefik
 * are configured by these labels, so a missing or forged label can expose a route. The socket therefore lists
 * a workload only if none of its labels was dropped, and if they were not chosen by a client with a scoped
 * token.
 */

import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { Principal } from "../rpc/principal.ts";

/** Returns all labels of a service, including the private ones. */
export function allLabels({ privateLabels, template }: Service): Record<string, string> {
  return { ...privateLabels, ...template.labels };
}

/** Returns a service with the selected labels in `privateLabels`, and all others in its template. */
export function withPrivateLabels(service: Service, isPrivate: (name: string) => boolean): Service {
  const all = Object.entries(allLabels(service));
  const labels = Object.fromEntries(all.filter(([name]) => !isPrivate(name)));
  const privateLabels = Object.fromEntries(all.filter(([name]) => isPrivate(name)));
  return { ...service, template: { ...service.template, labels }, privateLabels };
}

/** Returns the labels that the Docker socket shows for a service, or undefined if it must not list the service. */
export function listedLabels(service: Service): Record<string, string> | undefined {
  return service.isListed ? allLabels(service) : undefined;
}

/**
 * Returns a spawn request with the field `is_listed`, which decides whether the emulated Docker socket lists
 * the workload. The field is false if the client's token is scoped. If `client` is undefined, another node is
 * calling, and the request is returned unchanged.
 */
export function withListing(request: VmSpawnRequest, client: Principal | undefined): VmSpawnRequest {
  return client === undefined ? request : { ...request, isListed: client.scope === undefined };
}

/** Returns whether a service has labels for Traefik or caddy-docker-proxy. */
export function hasProxyLabels(service: Service): boolean {
  return Object.keys(allLabels(service)).some((name) => /^(traefik\.|caddy(_\d+)?(\.|$))/i.test(name));
}

/** Returns whether the cluster's own proxy serves domains or routes of a service. */
export function hasRoutes({ template }: Service): boolean {
  return template.domains.length > 0 || template.routing !== undefined;
}

/** Returns whether a service has labels for Traefik or Caddy, and no domains or routes of the cluster's proxy. */
export function reliesOnLabels(service: Service): boolean {
  return hasProxyLabels(service) && !hasRoutes(service);
}

/**
 * Keys in `Service.privateLabels` that hold the names which Docker would give to a service, its container and
 * its networks, if these differ from the cluster's names. The key `network` is followed by the network's name
 * in the cluster.
 *
 * Reverse proxies that read the Docker socket route by these names too. So they are stored as labels, and are
 * hidden like other labels if a client with a scoped token has chosen them.
 */
export const DOCKER_NAMES = {
  prefix: "hypercore.docker.",
  service: "hypercore.docker.service",
  container: "hypercore.docker.container",
  network: "hypercore.docker.network.",
  /** The TCP ports in the service's `expose`, separated by commas. */
  expose: "hypercore.docker.expose",
  /** Followed by the name of a routing variable; see docker/routing_variables.ts. */
  variable: "hypercore.docker.variable.",
} as const;
