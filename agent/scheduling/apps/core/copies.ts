/**
 * The `--copies` of an application: the number of copies for the volumes of all services that declare none. A revision stores it and the
 * next one inherits it, because a forgotten flag must neither replace the services nor leave new volumes without a mirror.
 *
 * @module
 */
import type { AppRevision, Service, ServiceRelease } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import type { Mirroring } from "../../../storage/volumes/core/register.ts";
import { isSameTemplate } from "./releases.ts";

type Settings = Pick<Mirroring, "wanted" | "requested">;

/**
 * Returns the `--copies` that an application must have had, by the settings of the existing volumes of its services that declare no copies;
 * zero for none. For an application that was removed without its volumes, or whose revision does not state it.
 */
export function copiesOfVolumes(volumes: readonly Settings[]): number {
  const requested = volumes.at(0)?.requested ?? 0;
  const isCommon = volumes.every((each) => each.requested === requested);
  return requested > 1 && isCommon && volumes.some(({ wanted }) => wanted > 1) ? requested : 0;
}

interface CopiesOptions {
  /** The application's `--copies`; 1 in the change that ends it, and zero for none. */
  copies: number;
  /** Services whose replicas can be kept, in order of preference. */
  earlier: readonly ServiceRelease[];
  /** Returns the settings of the volumes that a service's replicas have; undefined if they have not started. */
  volumesOf: (release: ServiceRelease) => readonly Settings[] | undefined;
}

/**
 * Returns the services with the numbers of copies that apply in their templates. An otherwise unchanged service keeps its number, and so
 * its replicas, if the new one would change no volume.
 */
export function withCopies(
  services: readonly Service[],
  { copies, earlier, volumesOf }: CopiesOptions,
): Service[] {
  return services.map((service) => {
    const asking = (volumeCopies: number) => ({
      ...service,
      template: { ...service.template!, volumeCopies },
    });
    // A workload that became a service does not tell where its number comes from.
    const count = service.declaredCopies === undefined
      ? Math.max(service.template!.volumeCopies, copies)
      : service.declaredCopies || copies;
    const same = earlier.find(({ service: before }) =>
      before!.name === service.name && isSameTemplate(before!, asking(before!.template!.volumeCopies))
    );
    const isMoot = same !== undefined &&
      (count === 0 || volumesOf(same)?.every(({ wanted }) => count === 1 && wanted === 1));
    return asking(isMoot ? same.service!.template!.volumeCopies : count);
  });
}

/** Returns the number of copies that a service declares; zero for none. */
export function declaredCopies(service: Service): number {
  return service.declaredCopies ?? service.template!.volumeCopies;
}

/** Reports whether a revision declares these copies, for the application and for each of its services. */
export function isSameCopies(
  revision: AppRevision,
  { services, copies = 0 }: { services: readonly Service[]; copies: number | undefined },
): boolean {
  const declared = new Map(services.map((service) => [service.name, declaredCopies(service)]));
  return (revision.copies ?? 0) === copies &&
    revision.services.every(({ service }) => declaredCopies(service!) === declared.get(service!.name));
}

/** The services of a deployment that declare no copies, and the volumes that they mount, by name. */
export interface Undeclared {
  services: string[];
  volumes: string[];
}

/** Returns those of the services that declare no copies, with their volumes. */
export function undeclaredOf(services: readonly Service[]): Undeclared {
  const others = services.filter((service) => declaredCopies(service) === 0);
  return {
    services: others.map(({ name }) => name),
    volumes: others.flatMap(({ template }) => requestedVolumes(template!)),
  };
}
