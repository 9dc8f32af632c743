/** The plan of a migration from Docker, and its formatting. */

import type { IdMaps } from "../../../../agent/node/root_access.ts";
import type { TakeOver } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { formatBytes, formatLines } from "../../../output/mod.ts";
import type { CopiedDirectory } from "../../apps/deployment/deployment.ts";
import type { TakenImage } from "./images.ts";
import { containersOf, hostnamesOf, type MigrationSource, type VolumeCopy, volumesLeft } from "./choices.ts";
import type { DockerEngine } from "../../apps/docker_engine/engine.ts";
import { directoriesOf, type DockerProject, nameOf } from "../../apps/docker_engine/project.ts";
import type { Planned } from "../../apps/plan/planned.ts";
import { type UnmountedFiles, unmountedFilesLines } from "./unmounted_files.ts";

/** What a migration from Docker will do. */
export interface MigrationPlan extends MigrationSource {
  engine: DockerEngine;
  /** The other Docker projects that the same command stops. */
  others: readonly DockerProject[];
  takeOver: TakeOver;
  copies: (VolumeCopy & { sizeBytes: number })[];
  /** Docker volumes that are not copied, because the cluster already has these external volumes. */
  kept: VolumeCopy[];
  images: TakenImage[];
  /** A message for each service that would get a different image version than it ran in Docker. */
  otherVersions: string[];
  unmountedFiles: UnmountedFiles[];
  /** The ID mappings, if Docker runs its containers in user namespaces. */
  idMaps?: IdMaps;
}

/** The plan of a deployment that replaces a project in Docker. */
export type MigrationContext = Planned & { move: MigrationPlan };

/**
 * Returns the directories of the Docker volumes to copy, in the form that a deployment uses to seed volumes.
 */
export function volumeDirectories({ copies, project, idMaps }: MigrationPlan): CopiedDirectory[] {
  return copies.map(({ volume, source, sizeBytes, service, slotId }) => {
    const userns = containersOf(service, project)[0]?.HostConfig.UsernsMode ?? service.template.userns;
    return {
      label: `Docker's volume ${shortName(source.Name)}`,
      path: Deno.realPathSync(source.Mountpoint),
      volume,
      sizeBytes,
      slot: slotId === undefined ? undefined : { id: slotId, service },
      idMaps: userns === "host" ? undefined : idMaps,
    };
  });
}

/** Returns one project's lines of the confirmation prompt. */
export function planText(plan: MigrationPlan): string {
  const { project, copies } = plan;
  const running = runningNames(plan);
  const directories = directoriesOf(project).map((directory) => ` in ${directory}`).join(" and");
  return formatLines([
    running.length > 0
      ? `! stops Docker's project ${project.name}${directories} (${running.join(", ")})`
      : `${copies.length > 0 ? "!" : "="} takes over Docker's project ${project.name}${directories}`,
    ...copies.map(({ source: { Name }, volume, sizeBytes }) =>
      `  copies Docker's volume ${shortName(Name)}${Name === volume ? "" : ` to ${volume}`} (${
        formatBytes(sizeBytes)
      })`
    ),
    ...plan.kept.map(({ volume, source }) =>
      `! uses the data that the cluster already has in the external volume ${volume}, instead of the data in Docker's volume ${
        shortName(source.Name)
      }`
    ),
    ...unmountedFilesLines(plan.unmountedFiles),
    ...exposedServices(plan).map((name) =>
      `! clients reach ${name} on the host network as soon as it starts; if the migration then fails, Docker runs the project again, and what those clients wrote stays only in the cluster`
    ),
  ]);
}

/**
 * Returns the lines of a migration's confirmation prompt about images and host names. If several projects are
 * migrated together, these lines may be the same for all of them.
 */
export function commonLines({ images, otherVersions }: MigrationPlan): string[] {
  return [
    ...images.filter(({ version, isBuilt }) => version === undefined && !isBuilt).map(({ imageRef, image }) =>
      `! copies Docker's image ${imageRef}, under that name for all applications (${formatBytes(image.Size)})`
    ),
    `The services keep the ${
      otherVersions.length > 0 ? "" : "images and "
    }host names that they have in Docker.`,
  ];
}

/**
 * Returns the names of the services on the host network, whose ports cannot be kept closed until the
 * migration has succeeded.
 */
export function exposedServices({ application }: MigrationPlan): string[] {
  return application.services.flatMap(({ name, template }) => template.networkMode === "host" ? name : []);
}

/**
 * Returns warning lines about data that is not migrated. `shared` names the Docker volumes that this project
 * mounts, but that are migrated with another application.
 */
export function planWarnings(plan: MigrationPlan, shared: readonly string[]): string {
  const { application, project, copies, kept, images } = plan;
  const declared = images.flatMap(({ image, services }) =>
    services.filter((service) => containersOf(service, project).length === 0).flatMap(({ name, template }) =>
      Object.keys(image.Config.Volumes ?? {}).map((path) => path.replace(/(.)\/$/, "$1"))
        .filter((path) => !template.mounts.some(({ target }) => target === path))
        .map((path) =>
          `${path} of ${name} starts empty, because no container is left to show which anonymous volume it used`
        )
    )
  );
  const shifted = application.services.some(({ template }) =>
    template.mounts.some(({ type, source, readOnly }) =>
      !readOnly && type !== "tmpfs" && !source.startsWith(`${application.name}_`) &&
      !copies.some(({ volume }) => volume === source)
    )
  );
  return formatLines([
    ...volumesLeft(plan, [...copies, ...kept]).filter((name) => !shared.includes(name)).map((name) =>
      `Docker's volume ${shortName(name)} is not copied, because no deployed service mounts it`
    ),
    ...declared,
    ...plan.idMaps && shifted
      ? ["files in bind mounts keep the owners to which Docker's userns-remap has shifted them"]
      : [],
  ].map((text) => `warning: ${text}`));
}

/** Returns the plan of a migration from Docker, in the form that `--json` prints. */
export function planJson(plan: MigrationPlan) {
  return {
    project: plan.project.name,
    stopped: runningNames(plan),
    volumes: plan.copies.map(({ source, volume, sizeBytes }) => ({
      from: source.Name,
      to: volume,
      sizeBytes,
    })),
    images: plan.images.map(({ imageRef, image }) => ({
      name: imageRef,
      id: image.Id,
      sizeBytes: image.Size,
    })),
    hostnames: Object.values(hostnamesOf(plan)),
    unmountedFiles: plan.unmountedFiles,
  };
}

function runningNames({ project }: MigrationPlan): string[] {
  return project.containers.filter(({ State }) => State.Running).map(nameOf).sort();
}

/** Shortens the name of an anonymous volume, as Docker does with ids. */
export function shortName(name: string): string {
  return name.replace(/^([0-9a-f]{12})[0-9a-f]{52}$/, "$1…");
}
