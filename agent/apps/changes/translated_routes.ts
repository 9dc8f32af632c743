/**
 * Handles the routes that version 0.4.0 generated from Traefik and Caddy labels for the cluster's own proxy.
 * Existing routes are still served, but the current version does not generate them. Deploying the same
 * Compose file again would drop the routes, so such a deployment is rejected.
 */

import { create } from "@bufbuild/protobuf";
import type { HttpRoute, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Service,
  type TranslatedRoutes,
  TranslatedRoutesSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { HTTPS_PORT, PLAIN_HTTP_PORT } from "../../proxy/limits.ts";
import { isAdmin, type Principal } from "../../rpc/principal.ts";
import type { Scope } from "../../rpc/scope.ts";
import { hasRoutes, reliesOnLabels } from "../../spec/labels.ts";
import { httpPortsOf } from "../../spec/routing.ts";
import type { AppStore } from "../store/app_store.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/**
 * Throws `precondition` if deploying `services` would drop HTTP routes that version 0.4.0 derived from the
 * labels of the deployed services (`before`).
 */
export function requireTranslatedRoutes(
  services: readonly Service[],
  { before, action }: { before: readonly Service[]; action: string },
): void {
  const dropped = before.filter(mayBeTranslated).map(({ name }) => name)
    .filter((name) => services.some((each) => each.name === name && reliesOnLabels(each)));
  if (dropped.length === 0) return;
  throw cannot(
    action,
    "precondition",
    `it would drop the routes that version 0.4.0 made from the labels of ${dropped.join(", ")}; ` +
      '"hypercore up --dry-run" shows how to keep them',
  );
}

/**
 * Returns the HTTP routes of an application's services that may have been translated from reverse-proxy
 * labels. Implements `AppService.GetTranslatedRoutes`.
 */
export function translatedRoutes(
  application: string,
  { store, core, client, scope }: {
    store: Pick<AppStore, "names" | "releases" | "desiredReleases">;
    core: Pick<ClusterCore, "list">;
    client?: Principal;
    scope?: Scope;
  },
): TranslatedRoutes {
  const workloads = core.list().map(({ workload }) => workload).filter(({ sourceRequest }) => sourceRequest);
  const services = store.desiredReleases(application).filter(({ service }) => mayBeTranslated(service))
    .map(({ service, replicaIds }) => {
      const { name, sticky, template } = service;
      // Take the HTTP port from a running replica if there is one. If the service's labels named no port,
      // only a replica knows which port its image exposes.
      const running = workloads.find(({ id }) => replicaIds.includes(id))?.sourceRequest;
      return {
        name,
        sticky,
        port: httpPortsOf(running ?? template)[PLAIN_HTTP_PORT],
        isPortAssumed: running === undefined && template.imagePortBelow > 0,
        domains: template.domains,
        routes: template.routing?.routes.map((route) => redacted(route, client)),
      };
    });
  if (services.length === 0) return create(TranslatedRoutesSchema);
  const applications = [...store.names].filter((name) =>
    store.releases(name).some(({ service }) => usesWebPort(service.template))
  );
  const standalone = workloads
    .filter((each) => !hasEnded(each) && !each.sourceRequest!.replica && usesWebPort(each.sourceRequest!))
    .map(({ id, sourceRequest }) => sourceRequest!.name || id);
  const isVisible = (name: string) => scope?.covers(name) ?? true;
  return create(TranslatedRoutesSchema, {
    services,
    applications: applications.filter(isVisible).sort(),
    workloads: standalone.filter(isVisible).sort(),
    hasOthers: ![...applications, ...standalone].every(isVisible),
  });
}

/**
 * Returns whether a service's routes may have been translated from its labels by version 0.4.0. That is
 * possible if version 0.4.0 deployed the service, and the service has domains or routes.
 */
function mayBeTranslated(service: Service): boolean {
  return service.isListed === undefined && hasRoutes(service);
}

function usesWebPort(request: VmSpawnRequest): boolean {
  return [PLAIN_HTTP_PORT, HTTPS_PORT].some((port) => port in httpPortsOf(request));
}

/** Removes the values of headers from a route and, unless the client is an administrator, the password hashes. */
function redacted(route: HttpRoute, client: Principal | undefined): HttpRoute {
  return {
    ...route,
    users: isAdmin(client) ? route.users : route.users.map(() => "NAME:HASH"),
    requestHeaders: route.requestHeaders.map((header) => ({ ...header, value: "" })),
    responseHeaders: route.responseHeaders.map((header) => ({ ...header, value: "" })),
  };
}
