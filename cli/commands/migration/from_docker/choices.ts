/**
 * Decides which of Docker's volumes and host names a migrated application takes over, and what blocks the
 * migration. Does no I/O.
 */

import { posix } from "node:path";
import { commonDirectory } from "../../../../agent/spec/directories.ts";
import { isSystemPath } from "../../../../agent/spec/mounts.ts";
import { usesDefaultHostname } from "../../../../agent/apps/core/host_names.ts";
import { replicaCount } from "../../../../agent/apps/core/releases.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { slotId, slotVolumeName } from "../../../../runtime/volumes/generated_names.ts";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Application, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { DockerContainer, DockerState, DockerVolume } from "../../apps/docker_engine/engine.ts";
import {
  type DockerProject,
  isAnonymous,
  labelOf,
  nameOf,
  serviceOf,
} from "../../apps/docker_engine/project.ts";

/** The inputs of a migration from Docker: the application, and its project in Docker. */
export interface MigrationSource {
  application: Pick<Application, "name" | "services" | "folders">;
  project: DockerProject;
  docker: DockerState;
}

/** A volume of the application, and the Docker volume from which it is seeded. */
export interface VolumeCopy {
  volume: string;
  source: DockerVolume;
  service: Service;
  /**
   * The slot id of the replica that owns the volume. Set only if the volume is declared by the image and not
   * by the Compose file.
   */
  slotId?: string;
  /** Mount path in the container. Set only if the volume is declared by the image. */
  target?: string;
}

/**
 * Returns the Docker volumes to copy. A target volume appears more than once if it has several possible
 * sources.
 */
export function volumeCopies(move: MigrationSource): VolumeCopy[] {
  const all = move.application.services.flatMap((service) => [
    ...service.template.mounts.flatMap((mount) =>
      sourcesOf(mount, { ...move, service }).map((source) => ({
        volume: mount.source,
        source,
        service,
      }))
    ),
    ...declaredCopies(service, move),
  ]);
  return all.filter(({ volume, source }, at) =>
    all.findIndex((each) => each.volume === volume && each.source === source) === at
  );
}

/**
 * Returns the Docker volumes that correspond to a mount in the Compose file: the named volume that Compose
 * would use, or else the volumes that the service's containers have at that path.
 */
export function sourcesOf(
  { type, source, target }: Mount,
  move: MigrationSource & { service: Service },
): DockerVolume[] {
  const { application: { name }, project, docker, service } = move;
  // Skip a volume named `APP.DIRECTORY`, which holds a project directory and so has no Docker volume as its
  // source. A name of the form `APP.SERVICE..PATH` is an anonymous volume, which can have one.
  if (type !== "volume" || (source.startsWith(`${name}.`) && !source.includes(".."))) return [];
  const named =
    project.volumes.find((each) =>
      each.Name === project.name + source.slice(name.length) && source.startsWith(`${name}_`)
    ) ??
      docker.volumes.find(({ Name }) => Name === source);
  const found = named !== undefined ? [named] : containersOf(service, project)
    .flatMap((container) => volumesOf(container, docker).get(target) ?? []);
  return found.filter(({ Options }) => Options?.type !== "tmpfs");
}

/**
 * Returns the Docker volumes to copy for a service's anonymous volumes that only its image declares, and not
 * the Compose file.
 */
export function declaredCopies(
  service: Service,
  { application: { name: application }, project, docker }: MigrationSource,
): VolumeCopy[] {
  const { mounts } = service.template;
  return containersOf(service, project).flatMap((container, at) => {
    const slot = slotId({ application, service: service.name, slot: at + 1 });
    return [...volumesOf(container, docker)].filter(([target, source]) =>
      isAnonymous(source) && !target.startsWith("/sys/") &&
      !mounts.some((each) => each.target === target)
    ).map(([target, source]) => ({
      volume: slotVolumeName(slot, target),
      source,
      service,
      slotId: slot,
      target,
    }));
  });
}

/**
 * Returns the random host names that Docker has given to the project's containers, keyed by the slot id of
 * the replica that replaces each container.
 */
export function hostnamesOf(
  { application: { name: application, services }, project }: MigrationSource,
): Record<string, string> {
  const kept = services.filter(({ template, isGlobal }) => usesDefaultHostname(template) && !isGlobal);
  return Object.fromEntries(
    kept.flatMap((service) =>
      containersOf(service, project).slice(0, replicaCount(service)).map(({ Config }, at) => [
        slotId({ application, service: service.name, slot: at + 1 }),
        Config.Hostname,
      ]).filter(([, hostname]) => /^[0-9a-f]{12}$/.test(hostname))
    ),
  );
}

/** Returns the host ports that the project's running containers hold. */
export function portsOf({ containers }: Pick<DockerProject, "containers">): number[] {
  const bindings = containers.filter(({ State }) => State.Running)
    .flatMap(({ HostConfig }) => Object.values(HostConfig.PortBindings ?? {}).flatMap((each) => each ?? []));
  // If a binding gives a range of host ports, take the first port, as both Docker and Hypercore do.
  return [...new Set(bindings.map(({ HostPort }) => parseInt(HostPort)).filter((port) => port > 0))];
}

/** Returns why the migration is impossible, with a remedy. Returns undefined if it is possible. */
export function moveProblem(move: MigrationSource, copies: readonly VolumeCopy[]): string | undefined {
  return containerProblem(move, copies) ?? proxiedPortProblem(move) ??
    copies.map((copy) => copyProblem(copy, { move, copies })).find(Boolean);
}

/**
 * Returns an error if `app_protocol` would send a port through the HTTP proxy. Docker ignores that key, so a
 * service that saw its clients' addresses in Docker would now see only a private address.
 */
function proxiedPortProblem({ application }: MigrationSource): string | undefined {
  for (const { name, template, isDisabled } of application.services) {
    const [port] = isDisabled ? [] : template.ownPorts;
    if (port === undefined) continue;
    return `app_protocol would send port ${port} through the HTTP proxy, so that ${name} sees every visitor with a private address; ` +
      "remove app_protocol from that port";
  }
}

function containerProblem(
  { application, project, docker }: MigrationSource,
  copies: readonly VolumeCopy[],
): string | undefined {
  const taken = new Set(copies.map(({ source }) => source.Name));
  for (const container of docker.containers.filter(({ State }) => State.Running)) {
    const name = nameOf(container);
    const service = serviceOf(container);
    if (project.containers.includes(container)) {
      if (application.services.some((each) => each.name === service && !each.isDisabled)) continue;
      return `Docker runs the service ${service}, which this deployment does not include; add the -f or --profile that defines it, or run "${commandLine`docker stop ${name}`}"`;
    }
    const shared = container.Mounts.find(({ Name = "", RW }) => RW && taken.has(Name));
    if (shared !== undefined) {
      return `Docker's container ${name} writes to the volume ${shared.Name} too; run "${commandLine`docker stop ${name}`}"`;
    }
    const [directory] = copiedDirectories(container, application);
    if (directory !== undefined) {
      return `Docker's container ${name} writes to ${directory} too; run "${commandLine`docker stop ${name}`}", or add ${commandLine`--exclude-folder ${directory}`}`;
    }
    if (labelOf(container, "project") === project.name && labelOf(container, "oneoff") === "True") {
      return `Docker's container ${name} is still running a one-off command of the project; wait until it exits`;
    }
  }
}

/**
 * Returns the host directories that are about to be copied into volumes, and that the container can write to.
 */
function copiedDirectories(
  { Mounts }: DockerContainer,
  { folders }: MigrationSource["application"],
): string[] {
  const all = folders?.volumes ?? [];
  const written = Mounts.flatMap(({ Type, Source, RW }) => Type === "bind" && RW ? Source : [])
    .filter((path) => !isSystemPath(path));
  return all.filter(({ path }) => commonDirectory([path], written) !== undefined).map((
    { path },
  ) => path);
}

function copyProblem(
  { volume, source, service, slotId }: VolumeCopy,
  { move: { project }, copies }: { move: MigrationSource; copies: readonly VolumeCopy[] },
): string | undefined {
  if (source.Driver !== "local" || Object.keys(source.Options ?? {}).length > 0) {
    const kind = source.Driver === "local" ? "has driver options" : `has the driver ${source.Driver}`;
    return `Docker's volume ${source.Name} ${kind}, so its files cannot be read; mount its storage on the nodes and give the ` +
      `path to the service, or copy the files with "${commandLine`hypercore volume import ${volume}`}" and declare the volume as external`;
  }
  if (service.isGlobal) {
    return `the global service ${service.name} needs a separate volume on each node, and Docker has only ${source.Name}; remove deploy.mode from the service`;
  }
  if (copies.some((each) => each.volume === volume && each.source !== source)) {
    const name = labelOf(containersOf(service, project)[0], "service") ?? service.name;
    return `the replicas of ${service.name} would share the volume ${volume}, and in Docker each has its own; ` +
      `run "${commandLine`docker compose up -d --no-recreate --scale ${name}=1`}" to keep the first`;
  }
  const { length } = containersOf(service, project);
  if (slotId !== undefined && length > Math.max(1, replicaCount(service))) {
    return `Docker has ${length} containers of ${service.name}, each with volumes of its own; give the service ${length} replicas`;
  }
}

/** Returns the names of the project's Docker volumes that the migration does not copy. */
export function volumesLeft({ project, docker }: MigrationSource, copies: readonly VolumeCopy[]): string[] {
  const all = [
    ...project.volumes,
    ...project.containers.flatMap((each) => [...volumesOf(each, docker).values()]),
  ];
  // Skip volumes with driver options. They are bind mounts or tmpfs, which the Compose file also sets up in
  // the cluster.
  return [...new Set(all)].filter((volume) =>
    Object.keys(volume.Options ?? {}).length === 0 && !copies.some(({ source }) => source === volume)
  ).map(({ Name }) => Name);
}

/** Returns the directories of the project's named volumes that stay in Docker, by the names that they would have in the cluster. */
export function leftVolumeDirectories(
  move: MigrationSource,
  copies: readonly VolumeCopy[],
): Record<string, string> {
  const { application, project } = move;
  const left = volumesLeft(move, copies);
  const nameInCluster = (name: string) =>
    name.startsWith(`${project.name}_`) ? application.name + name.slice(project.name.length) : name;
  return Object.fromEntries(
    project.volumes.filter(({ Name }) => left.includes(Name)).map((
      { Name, Mountpoint },
    ) => [nameInCluster(Name), Mountpoint]),
  );
}

export function containersOf(
  { name }: Pick<Service, "name">,
  { containers }: DockerProject,
): DockerContainer[] {
  return containers.filter((container) => serviceOf(container) === name);
}

/** Returns a container's volumes, by mount path. */
export function volumesOf({ Mounts }: DockerContainer, { volumes }: DockerState): Map<string, DockerVolume> {
  return new Map(Mounts.flatMap(({ Name, Destination }) => {
    const volume = volumes.find((each) => each.Name === Name);
    return volume === undefined ? [] : [[posix.resolve("/", Destination), volume] as const];
  }));
}
