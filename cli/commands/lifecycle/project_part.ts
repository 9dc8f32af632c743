/** Which services of an application a command means if it names none. As in Compose, orphans and inactive profiles are left alone. */

import type { AppState, ServiceState } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Lookup, outlineOfFiles } from "../project.ts";

/** The deployed services of an application, as its Compose files see them. */
export interface ProjectPart {
  /** Those with replicas that the command is about, and those with replicas that it leaves alone. */
  own: ServiceState[];
  others: ServiceState[];
  /** Whether the application has all active services of the files, and no replicas or volumes besides theirs. */
  isExact: boolean;
}

/** Divides the services of an application. With `-p` and without `-f`, no files count, and all services are meant. */
export async function projectPart(
  { services }: Pick<AppState, "services">,
  { options, io, orphans }: Lookup & {
    /** For `down`: whether its flag removes the orphans, or that is up to COMPOSE_REMOVE_ORPHANS. */
    orphans?: "remove" | "as configured";
  },
): Promise<ProjectPart> {
  const isByName = options.project?.projectName !== undefined && !options.project.file?.length;
  const outline = isByName ? undefined : await outlineOfFiles({ options, io });
  const active = outline?.activeServices ?? services.map(({ name }) => name);
  const takesOrphans = (orphans === "as configured" ? outline?.orphans : orphans) === "remove";
  const isOwn = ({ name }: ServiceState) =>
    active.includes(name) || (takesOrphans && !outline?.keys?.has(name));
  const present = services.filter(({ replicas }) => replicas > 0);
  const declared = services.filter(({ name }) => active.includes(name));
  return {
    own: present.filter(isOwn),
    others: present.filter((service) => !isOwn(service)),
    isExact: declared.length === active.length && present.every(isOwn) &&
      volumesOf(services).isSubsetOf(volumesOf(declared)),
  };
}

function volumesOf(services: readonly ServiceState[]): Set<string> {
  return new Set(services.flatMap(({ volumes }) => Object.keys(volumes)));
}
