/**
 * Rules for an application's `--copies` setting: the number of copies for the volumes of services that do not
 * declare their own. Each revision stores the setting and the next revision inherits it, because a forgotten
 * flag must neither replace the services nor leave new volumes without a mirror. The same holds for
 * `--min-copies`.
 *
 * @module
 */
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRevision, Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { Mirroring } from "../../storage/volumes/core/register.ts";
import type { CopiesChoice } from "../../storage/mirrors/core/mirror_settings.ts";
import { isSameTemplate } from "./releases.ts";

type Settings = Pick<Mirroring, "wanted" | "requested" | "requestedMin">;

/**
 * Returns an application's settings after a deployment with the flags `given`. `--copies` alone returns to the
 * default minimum.
 */
export function choiceAfter(before: CopiesChoice, given: CopiesChoice): CopiesChoice {
  return given.copies > 0 ? given : { copies: before.copies, minCopies: given.minCopies || before.minCopies };
}

/** Infers an application's `--min-copies` setting like {@linkcode copiesOfVolumes}, if that finds a setting. */
export function minCopiesOfVolumes(volumes: readonly Settings[]): number {
  const requested = volumes.at(0)?.requestedMin ?? 0;
  const isCommon = volumes.every(({ requestedMin }) => requestedMin === requested);
  return isCommon && copiesOfVolumes(volumes) > 0 ? requested : 0;
}

/**
 * Infers an application's `--copies` setting from the existing volumes of the services that declare no
 * number. Returns 0 if it had no such setting. Used when the application was removed but its volumes were
 * kept, or when its revision does not record the setting.
 */
export function copiesOfVolumes(volumes: readonly Settings[]): number {
  const requested = volumes.at(0)?.requested ?? 0;
  const isCommon = volumes.every((each) => each.requested === requested);
  return requested > 1 && isCommon && volumes.some(({ wanted }) => wanted > 1) ? requested : 0;
}

interface CopiesOptions {
  /**
   * The application's `--copies` setting. It is 1 in the change that turns mirroring off, and 0 if there is
   * no setting.
   */
  copies: number;
  /** The application's `--min-copies` setting, if it has one. */
  minCopies?: number;
  /** The services of earlier revisions whose replicas could be kept, in order of preference. */
  earlier: readonly ServiceRelease[];
  /**
   * Returns the copy settings of the volumes that a service's replicas use, or undefined if no replica has
   * started.
   */
  volumesOf: (release: ServiceRelease) => readonly Settings[] | undefined;
}

/**
 * Returns the services with the effective number of volume copies set in their templates. If the new number
 * would not affect any volume, an otherwise unchanged service keeps its old number, so that its replicas are
 * not replaced.
 */
export function withCopies(
  services: readonly Service[],
  { copies, minCopies = 0, earlier, volumesOf }: CopiesOptions,
): Service[] {
  return services.map((service) => {
    const declaredMin = declaredMinCopies(service);
    const asking = (
      { volumeCopies, volumeMinCopies }: Pick<VmSpawnRequest, "volumeCopies" | "volumeMinCopies">,
    ) => ({
      ...service,
      declaredMinCopies: volumeMinCopies === declaredMin ? undefined : declaredMin,
      template: { ...service.template, volumeCopies, volumeMinCopies },
    });
    // `declaredCopies` is undefined for a service that was converted from a standalone workload. It is then
    // unknown whether the service's number of volume copies was set explicitly, so use the larger of that
    // number and the application's.
    const count = service.declaredCopies === undefined
      ? Math.max(service.template.volumeCopies, copies)
      : service.declaredCopies || copies;
    const minimum = declaredMin || (count === 1 ? 0 : minCopies);
    const same = earlier.find(({ service: before }) =>
      before!.name === service.name && isSameTemplate(before!, asking(before!.template))
    );
    if (same === undefined) return asking({ volumeCopies: count, volumeMinCopies: minimum });
    const before = same.service.template;
    const volumes = volumesOf(same);
    const isMoot = count === 0 || volumes?.every(({ wanted }) => count === 1 && wanted === 1);
    const isMinimumMoot = volumes?.length === 0 && before.volumeMinCopies <= (count || Infinity);
    return asking({
      volumeCopies: isMoot ? before.volumeCopies : count,
      volumeMinCopies: isMinimumMoot ? before.volumeMinCopies : minimum,
    });
  });
}

/** Returns the number of volume copies that a service declares, or 0 if it declares none. */
export function declaredCopies(service: Service): number {
  return service.declaredCopies ?? service.template.volumeCopies;
}

/** Returns the `min_copies` that a service declares, or 0 if it declares none. */
export function declaredMinCopies(service: Service): number {
  return service.declaredMinCopies ?? service.template.volumeMinCopies;
}

/**
 * Returns whether a revision already declares these numbers of volume copies, both for the application and
 * for each service.
 */
export function isSameCopies(
  revision: AppRevision,
  { services, copies = 0, minCopies }: Partial<CopiesChoice> & { services: readonly Service[] },
): boolean {
  const choiceOf = (service: Service) => `${declaredCopies(service)} ${declaredMinCopies(service)}`;
  const declared = new Map(services.map((service) => [service.name, choiceOf(service)]));
  return (revision.copies ?? 0) === copies && revision.minCopies === minCopies &&
    revision.services.every(({ service }) => choiceOf(service) === declared.get(service.name));
}

/**
 * Names of the services in a deployment that do not declare a number of volume copies, and of the volumes
 * that they mount.
 */
export interface Undeclared {
  services: string[];
  volumes: string[];
}

/**
 * Returns the names of the services that do not declare a number of volume copies, and the names of their
 * volumes.
 */
export function undeclaredOf(services: readonly Service[]): Undeclared {
  const others = services.filter((service) => declaredCopies(service) === 0);
  return {
    services: others.map(({ name }) => name),
    volumes: others.flatMap(({ template }) => requestedVolumes(template)),
  };
}
