/**
 * Decides for which services an exit of the program is final, so that the service is not restarted. That is
 * so for a service without a restart policy, as in Compose. A service that release 0.5.0 or earlier has
 * deployed is restarted after a failure until it is deployed again.
 *
 * @module
 */

import type { Service, ServiceChange, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { AFTER_EXIT_FIELD } from "../core/plan.ts";

/**
 * Sets `exitIsFinal` for the services of a new revision. `isDeployed` reports whether a client has just sent
 * the service. The other services keep the setting of the `earlier` releases, also in a rollback.
 */
export function withFinalExits(
  services: readonly Service[],
  { earlier, isDeployed }: { earlier: readonly ServiceRelease[]; isDeployed: (service: string) => boolean },
): Service[] {
  const wasFinal = (name: string) =>
    earlier.some(({ service }) => service.name === name && service.exitIsFinal);
  return services.map((service) => ({
    ...service,
    exitIsFinal: service.template.restart === "" &&
      (service.exitIsFinal || isDeployed(service.name) || wasFinal(service.name)),
  }));
}

/** Returns a note for a plan if these changes make the exit of deployed services final. */
export function finalExitNotes(changes: readonly ServiceChange[]): string[] {
  const names = changes.filter(({ fields }) => fields.some(({ field }) => field === AFTER_EXIT_FIELD))
    .map(({ service }) => service);
  if (names.length === 0) return [];
  return [
    `as in Compose, a service without "restart" is no longer restarted after its program exits: ${
      names.join(", ")
    }. To keep a service running, add "restart: unless-stopped"`,
  ];
}
