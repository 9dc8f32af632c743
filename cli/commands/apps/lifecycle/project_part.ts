/**
 * Decides which services of an application a command applies to if it names none. As in Compose, orphans and
 * inactive profiles are left alone.
 */

import type { AppState, ServiceState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Lookup, outlineOfFiles } from "../../../current_project/mod.ts";

/** The deployed services of an application, divided by whether the Compose files select them. */
export interface ProjectPart {
  /**
   * The deployed services that the Compose files select, and that the command therefore applies to. `others`
   * are the remaining ones. Both lists include only services that have replicas.
   */
  own: ServiceState[];
  others: ServiceState[];
  /**
   * Whether the application matches the Compose files exactly: it has all their active services, and no other
   * replicas or volumes.
   */
  isExact: boolean;
}

/**
 * Divides an application's services by whether the Compose files select them. With `-p` and no `-f`, the
 * files are ignored and all services are selected.
 */
export async function projectPart(
  { services }: Pick<AppState, "services">,
  { options, io, orphans }: Lookup & {
    /**
     * How to treat orphans, the deployed services that are not in the Compose files. `remove` if
     * `--remove-orphans` was given, and `as configured` to follow COMPOSE_REMOVE_ORPHANS. Set only by `down`.
     */
    orphans?: "remove" | "as configured";
  },
): Promise<ProjectPart> {
  const isByName = options.project?.projectName !== undefined && !options.project.file?.length;
  const outline = isByName ? undefined : await outlineOfFiles({ options, io });
  const active = outline?.activeServices ?? services.map(({ name }) => name);
  const takesOrphans = (orphans === "as configured" ? outline?.orphans : orphans) === "remove";
  const isOwn = ({ name }: ServiceState) =>
    active.includes(name) || (takesOrphans && !outline?.keys?.has(name));
  const present = services.filter(isPresent);
  const declared = services.filter(({ name }) => active.includes(name));
  return {
    own: present.filter(isOwn),
    others: present.filter((service) => !isOwn(service)),
    isExact: declared.length === active.length && present.every(isOwn) &&
      volumesOf(services).isSubsetOf(volumesOf(declared)),
  };
}

/** Returns whether a service has replicas or a schedule. */
export function isPresent({ replicas, schedule }: ServiceState): boolean {
  return replicas > 0 || schedule !== "";
}

function volumesOf(services: readonly ServiceState[]): Set<string> {
  return new Set(services.flatMap(({ volumes }) => Object.keys(volumes)));
}
