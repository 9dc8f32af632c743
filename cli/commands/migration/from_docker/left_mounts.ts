/**
 * Finds data that Docker's containers have mounted, but that the migrated services would not get. Containers
 * can differ from the Compose files after an edit or a forgotten `-f`. Also, at a path that the image
 * declares as a volume, Compose keeps a mount even after it is removed from the files.
 */

import { join, posix, relative } from "node:path";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { addressBelow } from "../../../../runtime/volumes/share_address.ts";
import { shareSource } from "../../../compose/service/shares.ts";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { statOf } from "../../../compose/local_files.ts";
import { realPath } from "../../../compose/external_access.ts";
import { TIME_ZONE_FILES } from "../../../compose/service/volumes.ts";
import { containersOf, type MigrationSource, sourcesOf } from "./choices.ts";
import type { DockerContainer, DockerImage, DockerVolume } from "../../apps/docker_engine/engine.ts";
import { shortName } from "./plan.ts";
import { isAnonymous, labelOf, nameOf } from "../../apps/docker_engine/project.ts";

/** A migration before its mounts are planned: the services still have the mounts from the Compose files. */
export interface UnplannedMove extends MigrationSource {
  /** Path of the project directory, with symbolic links resolved. */
  folder: string;
  /** The images of the project's containers, as far as Docker still has them. */
  images: readonly Pick<DockerImage, "Id" | "Config">[];
}

/** A Docker container's mount of a host path or volume. */
interface HeldMount {
  service: Service;
  container: DockerContainer;
  target: string;
  source: string | DockerVolume;
  isWritable: boolean;
}

/**
 * Returns an error message, with remedies, if a migrated service would lack data that its Docker container
 * has. Otherwise returns undefined.
 */
export function leftMountProblem(move: UnplannedMove): string | undefined {
  for (const held of heldMounts(move)) {
    const { service, container, target, source } = held;
    const given = service.template.mounts.find((each) => each.target === target);
    const name = nameOf(container);
    const isKept = typeof source === "string"
      ? keepsPath({ ...held, source }, { given, move })
      : keepsVolume({ ...held, source }, { given, move });
    if (!isKept) return differenceText(held, { given, move });
    if (given?.type === "bind" && held.isWritable && hasDirectory(held, given.source) === false) {
      return `Docker's container ${name} sees different files at ${target} than ${given.source}, because that path was replaced or mounted over after the container started; ` +
        `undo that, or save the container's files with "${commandLine`docker cp ${name}:${target} DIR`}" and run "${commandLine`docker restart ${name}`}"`;
    }
  }
}

/**
 * Returns the containers' mounts that can hold data. Omits tmpfs, operating system files, and secrets and
 * configs that the service also gets.
 */
function heldMounts({ application, project, docker }: MigrationSource): HeldMount[] {
  return application.services.filter(({ isDisabled }) => !isDisabled).flatMap((service) =>
    containersOf(service, project).flatMap((container) =>
      container.Mounts.flatMap(({ Type, Name, Source, Destination, RW }) => {
        const target = posix.resolve("/", Destination);
        const volume = docker.volumes.find((each) => each.Name === Name);
        const { type, o: options = "", device = "" } = volume?.Options ?? {};
        const bound = /\br?bind\b/.test(options) ? join(device, subpathOf(container, target)) : undefined;
        const source = Type === "bind" ? Source : bound ?? volume;
        if (source === undefined) return [];
        const hasNoData = typeof source === "string"
          ? belongsToNode(source) || TIME_ZONE_FILES.includes(source) ||
            service.template.files.some((each) => each.target === target)
          : type === "tmpfs" || target.startsWith("/sys/") || target in (container.HostConfig.Tmpfs ?? {});
        return hasNoData ? [] : { service, container, target, source, isWritable: RW };
      })
    )
  );
}

/**
 * Context for comparing a Docker container's mount with the Compose files. `given` is what the Compose files
 * mount at the same path in the container.
 */
type Comparison = { given: Mount | undefined; move: UnplannedMove };

function keepsPath(held: HeldMount & { source: string }, { given, move }: Comparison): boolean {
  if (given?.type !== "bind") return false;
  const { source, container, isWritable } = held;
  const path = realPath(given.source);
  if (path === realPath(source) || hasDirectory(held, path)) return true;
  // Also accept a mount with the same path relative to the project directory, because that directory may have
  // been renamed or checked out again.
  const former = labelOf(container, "project.working_dir") ?? move.folder;
  return isWithin(source, former) && path === realPath(join(move.folder, relative(former, source))) &&
    (!isWritable || statOf(source) === undefined);
}

function keepsVolume(held: HeldMount & { source: DockerVolume }, { given, move }: Comparison): boolean {
  const { source, service, container, target } = held;
  if (given === undefined) return isAnonymous(source) && isDeclared(held, move);
  if (given.type === "share") {
    return given.source === addressBelow(shareSource(source.Options ?? {}), subpathOf(container, target));
  }
  const isInherited = Boolean(container.HostConfig.VolumesFrom?.length);
  return sourcesOf(given, { ...move, service }).includes(source) &&
    (isInherited || posix.resolve("/", given.subpath) === posix.resolve("/", subpathOf(container, target)));
}

/**
 * Whether the container's image declares a `VOLUME` at the target. If the image is gone, uses the container's
 * copy of that list.
 */
function isDeclared({ container, target }: HeldMount, { images }: UnplannedMove): boolean {
  const { Config } = images.find(({ Id }) => Id === container.Image) ?? container;
  return Object.keys(Config.Volumes ?? {}).some((path) => posix.resolve("/", path) === target);
}

function subpathOf({ HostConfig }: DockerContainer, target: string): string {
  return HostConfig.Mounts?.find(({ Target }) => posix.resolve("/", Target) === target)?.VolumeOptions
    ?.Subpath ?? "";
}

/**
 * Whether the directory that a container has mounted is the one now at `path`. Returns undefined if this
 * process cannot inspect the container.
 */
function hasDirectory({ container: { Id, State }, target }: HeldMount, path: string): boolean | undefined {
  try {
    // Check that the process is the container's. From another PID namespace, the same number means a
    // different process.
    if (!Deno.readTextFileSync(`/proc/${State.Pid}/cgroup`).includes(Id)) return undefined;
    // Give up unless the container's mount table lists the target path as it is. If it does not, the path
    // contains symbolic links, and following them from the host could lead out of the container.
    const mounts = Deno.readTextFileSync(`/proc/${State.Pid}/mountinfo`).split("\n");
    if (!mounts.some((line) => line.split(" ")[4] === target)) return undefined;
    const mounted = Deno.statSync(`/proc/${State.Pid}/root${target}`);
    const present = statOf(path);
    return mounted.isDirectory ? mounted.dev === present?.dev && mounted.ino === present.ino : undefined;
  } catch {
    return undefined; // The container's files in /proc cannot be read, because it is not running or this user is not root.
  }
}

function differenceText(held: HeldMount, { given, move }: Comparison): string {
  const { container, target, source } = held;
  const had = typeof source === "string"
    ? source
    : `the volume ${join(shortName(source.Name), subpathOf(container, target))}`;
  const isUnnamed = given?.type === "volume" && given.source.includes("..");
  const wanted = given === undefined
    ? "nothing"
    : isUnnamed
    ? "an anonymous volume"
    : join(given.source || given.type, given.subpath);
  const isInherited = isUnnamed || (given === undefined && isDeclared(held, move));
  const args = [...isInherited ? ["--renew-anon-volumes"] : [], labelOf(container, "service") ?? "SERVICE"];
  const recreate = commandLine`docker compose up -d --no-deps --force-recreate ${args}`;
  return `Docker's container ${
    nameOf(container)
  } has ${had} at ${target}, where these Compose files mount ${wanted}; ` +
    "pass the -f and --env-file that define Docker's mount, or add that mount to the Compose files. " +
    `To continue without that data${
      isInherited ? " and the service's anonymous volumes" : ""
    }, first run "${recreate}"`;
}
