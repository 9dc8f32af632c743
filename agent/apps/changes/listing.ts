/**
 * Decides which services of a change appear in the container list of the emulated Docker socket. See
 * agent/spec/labels.ts for why some are hidden.
 */

import { isDeepStrictEqual } from "node:util";
import type { Service, ServiceChange } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { allLabels, reliesOnLabels } from "../../spec/labels.ts";
import { copiedVariables } from "../../spec/docker/routing_variables.ts";
import type { AppStore } from "../store/app_store.ts";

/** Maximum number of applications that a warning names. */
const MAX_NAMED = 20;

/**
 * Decides which services the emulated Docker socket lists (`isListed`) after a change by a token that is
 * restricted to some applications. A service stays listed only if it was listed in `before`, and its labels
 * are unchanged. The labels include a copy of its routing variables.
 */
export function listedAsBefore(services: readonly Service[], before: readonly Service[]): Service[] {
  return services.map((service) => ({
    ...service,
    isListed: service.isListed === undefined
      ? undefined
      : before.some((each) =>
        each.name === service.name && each.isListed && isDeepStrictEqual(allLabels(each), allLabels(service))
      ),
  }));
}

/**
 * Returns the warnings of a plan about services that the Docker socket does not list: the changed services of this
 * application and, if one of them mounts the socket, the services of other applications.
 */
export function listingWarnings(
  application: string,
  { services, changes, store, isScoped }: {
    services: readonly Service[];
    changes: readonly ServiceChange[];
    store: Pick<AppStore, "names" | "desiredReleases">;
    isScoped: boolean;
  },
): string[] {
  const changed = services.filter(({ name }) =>
    changes.some(({ service, action }) => service === name && action !== "keep")
  );
  const servicesOf = (name: string) => store.desiredReleases(name).map(({ service }) => service);
  const hasSocket = () => store.names.values().some((name) => servicesOf(name).some(mountsSocket));
  const unlisted = changed.filter(({ isListed }) => !isListed);
  const warnings: string[] = [];
  // A token with a scope must not learn whether another application has the socket.
  if (unlisted.length > 0 && (isScoped ? unlisted.some(reliesOnSocket) : hasSocket())) {
    const others = isScoped ? "" : ", or that version 0.4.0 has deployed";
    warnings.push(
      `The Docker socket does not list ${unlisted.map(({ name }) => name).join(", ")}, so a proxy such as ` +
        "Traefik does not route there. It leaves out services that a scoped token has created or relabeled, " +
        `or whose variables for nginx-proxy such a token has changed${others}. ` +
        'To list them, run "hypercore up" with a token without a scope.',
    );
  }
  if (isScoped || !changed.some(mountsSocket)) return warnings;
  const others = [...store.names].filter((name) =>
    name !== application && servicesOf(name).some(({ isListed }) => !isListed)
  );
  if (others.length > 0) {
    const names = others.sort().slice(0, MAX_NAMED).join(", ") +
      (others.length > MAX_NAMED ? " and more" : "");
    warnings.push(
      `The Docker socket does not list all services of ${names}, because version 0.4.0 or a scoped token ` +
        'has deployed them. To list them, run "hypercore up" in their projects.',
    );
  }
  return warnings;
}

function mountsSocket({ template }: Service): boolean {
  return template.mounts.some(({ type }) => type === "docker-socket");
}

function reliesOnSocket(service: Service): boolean {
  return reliesOnLabels(service) || Object.keys(copiedVariables(service)).length > 0;
}
