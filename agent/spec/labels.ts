/**
 * Which labels the Docker socket shows. Labels configure reverse proxies such as Traefik, so a missing or forged
 * label can open a route. The socket therefore lists a workload only if it has all its labels, and if no scoped
 * token has chosen them.
 */

import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { Principal } from "../rpc/principal.ts";

/**
 * Request header with which the CLI states that a deployment has every label of the Compose files. The CLI of
 * 0.4.0 dropped some labels. It is not a field, because agents of 0.4.0 reject unknown fields from scoped tokens.
 */
export const ALL_LABELS_HEADER = "hypercore-all-labels";

/** Returns all labels of a service, including those with credentials. */
export function allLabels({ privateLabels, template }: Service): Record<string, string> {
  return { ...privateLabels, ...template!.labels };
}

/** Returns the labels that the Docker socket shows for a service, or undefined if it must not list the service. */
export function listedLabels(service: Service): Record<string, string> | undefined {
  return service.isListed ? allLabels(service) : undefined;
}

/** Returns a spawn request with `is_listed` set for the client. Without a client, another node is calling. */
export function withListing(request: VmSpawnRequest, client: Principal | undefined): VmSpawnRequest {
  return client === undefined ? request : { ...request, isListed: client.scope === undefined };
}

/** Returns whether a label is one of Traefik's or caddy-docker-proxy's. */
export function isProxyLabel(name: string): boolean {
  return /^(traefik\.|caddy(_\d+)?(\.|$))/i.test(name);
}

/**
 * Keys in `Service.privateLabels` for the names that Docker would use, if they differ from the cluster's names.
 * `network` is followed by the network's name in the cluster. These names can steer a proxy too, so they are
 * stored as labels, to which the rules for scoped tokens apply.
 */
export const DOCKER_NAMES = {
  prefix: "hypercore.docker.",
  service: "hypercore.docker.service",
  container: "hypercore.docker.container",
  network: "hypercore.docker.network.",
} as const;
