/**
 * Merges the services in the Compose files of `up` into a deployed application, following the rules of Docker
 * Compose.
 */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Merge, Service, ServiceRelease, SharedData } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { commonDirectory, writtenDirectories } from "../../spec/directories.ts";
import { runsOnce } from "../../spec/restart_policy.ts";
import { applicationAddresses } from "../core/addresses.ts";
import { sharesMounts } from "../core/start_plan.ts";
import { isStoppedInPlace, type Observed } from "../core/problems.ts";
import { isActive } from "../core/releases.ts";

/** The result of merging the services from the Compose files into an application's deployed services. */
export interface Merged {
  services: Service[];
  /** Names of the services whose settings this merge takes from the Compose files. */
  updated: string[];
  /** Names of the deployed services that are kept although the Compose files do not define them. */
  orphans: string[];
}

/**
 * Merges the `declared` services that are named in `chosen` into the `deployed` services. An orphaned service
 * without replicas or a schedule is dropped.
 */
export function mergeServices(
  declared: readonly Service[],
  { deployed, chosen, merge }: {
    deployed: readonly Service[];
    chosen: readonly string[];
    merge: Pick<Merge, "inactiveServices" | "removesOrphans" | "keepsExisting">;
  },
): Merged {
  const known = new Set([...declared.map(({ name }) => name), ...merge.inactiveServices]);
  const others = deployed.filter((each) =>
    !chosen.includes(each.name) && (known.has(each.name) || (!merge.removesOrphans && isActive(each)))
  );
  const own = declared.filter(({ name }) => chosen.includes(name)).map((service) => {
    const { name, replicas, declaredReplicas, isDisabled, schedule } = service;
    const existing = deployed.find((each) => merge.keepsExisting && each.name === name && isActive(each));
    return existing === undefined
      ? service
      : { ...existing, replicas, declaredReplicas, isDisabled, schedule };
  });
  const all = [...own, ...others];
  const names = new Set(all.map(({ name }) => name));
  return {
    // Mark a dependency as optional if the application does not contain the service that it names. That
    // happens after `--no-deps`, or after an orphaned service was removed.
    services: all.map((service) => ({
      ...service,
      dependsOn: service.dependsOn.map((each) =>
        names.has(each.service) ? each : { ...each, optional: true }
      ),
    })),
    updated: own.filter((service) => declared.includes(service)).map(({ name }) => name),
    orphans: others.map(({ name }) => name).filter((name) => !known.has(name)),
  };
}

/**
 * Returns why a new service cannot start next to an orphaned service, which typically happens after a rename.
 * Returns undefined if there is no conflict. `deployed` names the services that have replicas.
 */
export function orphanProblem(
  { services, updated, orphans }: Merged,
  { application, deployed, running, sharedData = [] }: {
    application: string;
    deployed: readonly string[];
    running: readonly string[];
    /**
     * Pairs of services that the nodes found to write to the same files. Absent if the nodes have not been
     * asked yet.
     */
    sharedData?: readonly SharedData[];
  },
): string | undefined {
  const added = services.filter(({ name, isDisabled }) =>
    updated.includes(name) && !deployed.includes(name) && !isDisabled
  );
  for (const orphan of services.filter(({ name }) => orphans.includes(name))) {
    const advice = `--remove-orphans removes "${orphan.name}", which these Compose files do not define`;
    for (const service of added) {
      const data = commonDirectory(writtenData(service.template), writtenData(orphan.template)) ??
        (sharesMounts([service.name, orphan.name], sharedData) ? "the same files" : undefined);
      if (data !== undefined && running.includes(orphan.name)) {
        return `the new service "${service.name}" would write to ${data} while "${orphan.name}" does; ${advice}. ` +
          "If both are to run, give all their files with -f";
      }
      try {
        applicationAddresses(application, [orphan, service]);
      } catch (error) {
        return `${reasonOf(error)}; ${advice}`;
      }
    }
  }
}

/** Returns the names of the services that have a replica that has neither finished nor been stopped. */
export function runningServices(releases: readonly ServiceRelease[], observed: Observed): string[] {
  const runs = (id: string) => {
    const workload = observed.instances.get(id)?.workload;
    return !observed.completedIds.includes(id) && !isStoppedInPlace(id, observed) &&
      !(workload && hasEnded(workload));
  };
  return releases.filter(({ replicaIds }) => replicaIds.some(runs)).map(({ service }) => service.name);
}

/**
 * Returns those of the `chosen` services that look like one-shot jobs. Such a service has no restart policy,
 * port, health check or dependent service, and does not replace a `running` version. Returns none if only one
 * service is chosen, because the command should fail if that service fails.
 */
export function sideJobs(
  services: readonly Service[],
  { chosen, running }: { chosen: readonly string[]; running: readonly string[] },
): string[] {
  if (chosen.length < 2) return [];
  const needed = services.flatMap(({ dependsOn }) => dependsOn.map(({ service }) => service));
  const mayBeJob = ({ restart, health, ports, publish }: VmSpawnRequest) =>
    runsOnce({ restart }) && health === undefined && Object.keys(ports).length + publish.length === 0;
  return services.filter(({ template }) => mayBeJob(template)).map(({ name }) => name)
    .filter((name) => chosen.includes(name) && !running.includes(name) && !needed.includes(name));
}

/** Returns the paths to which a workload can write. A path inside a volume begins with "the volume NAME". */
function writtenData(template: VmSpawnRequest): string[] {
  const volumes = template.mounts.filter(({ type, source, readOnly }) =>
    type === "volume" && source !== "" && !readOnly
  );
  return [
    ...volumes.map(({ source, subpath }) => `the volume ${source}${subpath && `/${subpath}`}`),
    ...writtenDirectories(template),
  ];
}
