import { DOCKER_NAMES } from "../../../agent/spec/labels.ts";
import { MAX_NETWORKS } from "../../../agent/spec/limits.ts";
import type { ReadService } from "../dependencies.ts";
import { entriesOf, entryOf, isNull, textOf } from "../value.ts";
import { definedName } from "./external.ts";
import { normalizedNetworkName } from "./network_keys.ts";
import type { ServiceDraft } from "../service_draft.ts";

/**
 * Records the names that Docker would give to a service, its container and its networks, if they differ from
 * the names in the cluster. The agent's Docker-compatible API socket shows these names. `key` is the
 * service's key in the Compose file.
 */
export function addDockerNames({ project, section, service }: ServiceDraft, key: string): void {
  const labels = service.privateLabels;
  if (key !== service.name) labels[DOCKER_NAMES.service] = key;
  const container = entryOf(section, "container_name");
  if (container !== undefined && !isNull(container) && textOf(container) !== "") {
    labels[DOCKER_NAMES.container] = textOf(container);
  }
  for (const [key, definition] of entriesOf(entryOf(project.model, "networks"))) {
    const name = definedName(isNull(definition) ? undefined : definition, { key, application: project.name });
    const own = normalizedNetworkName(name);
    if (own !== name && service.template.networks.includes(own)) labels[DOCKER_NAMES.network + own] = name;
  }
}

/**
 * Adds the services of each network `NAME_KEY` to `VARIABLE_KEY` too, which is Docker's name for it, so that other
 * projects can join it under either name. Returns the added names. Omits those that exceed a limit.
 */
export function addDockerNetworks(
  services: readonly ReadService[],
  { name, variable }: { name: string; variable: string },
): string[] {
  return services.flatMap(({ service: { template: { networks } } }) => {
    const added = networks.map((each) => dockerNetwork(each, { name, variable }))
      .filter((each) => each.length <= 63 && !networks.includes(each)).slice(
        0,
        MAX_NETWORKS - networks.length,
      );
    networks.push(...added);
    return added;
  });
}

/** Returns Docker's name for a network of the application `name`, whose COMPOSE_PROJECT_NAME is `variable`. */
export function dockerNetwork(
  network: string,
  { name, variable }: { name: string; variable: string },
): string {
  return network.startsWith(`${name}_`) ? variable + network.slice(name.length) : network;
}
