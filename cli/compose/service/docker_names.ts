import { DOCKER_NAMES } from "../../../agent/spec/labels.ts";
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
