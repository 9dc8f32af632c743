/**
 * Finds data that Docker's containers have, and that their services would not get. Containers and Compose files differ after an edit, or a
 * forgotten `-f`. And at a path that the image declares, Compose keeps a mount even after the files have dropped it.
 */

import { join, posix, relative } from "node:path";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { statOf } from "../../../compose/local_files.ts";
import { realPath } from "../../../compose/reaches.ts";
import { TIME_ZONE_FILES } from "../../../compose/service/volumes.ts";
import { containersOf, isAnonymous, type Move, sourcesOf } from "./choices.ts";
import type { DockerContainer, DockerImage, DockerVolume } from "../docker/engine.ts";
import { shortName } from "./plan.ts";
import { labelOf, nameOf } from "../docker/project.ts";

/** A move whose services still have the mounts of the Compose files. */
export interface UnplannedMove extends Move {
  /** Real path of the project's folder. */
  folder: string;
  /** Those of the containers that Docker still has. */
  images: readonly Pick<DockerImage, "Id" | "Config">[];
}

/** A container's mount of a path of this machine, or of a volume. */
interface HeldMount {
  service: Service;
  container: DockerContainer;
  target: string;
  source: string | DockerVolume;
  isWritable: boolean;
}

/** Returns why a service would start without data that its container has, with the ways out; undefined if none would. */
export function leftMountProblem(move: UnplannedMove): string | undefined {
  for (const held of heldMounts(move)) {
    const { service, container, target, source } = held;
    const given = service.template!.mounts.find((each) => each.target === target);
    const name = nameOf(container);
    const isKept = typeof source === "string"
      ? keepsPath({ ...held, source }, { given, move })
      : keepsVolume({ ...held, source }, { given, move });
    if (!isKept) return differenceText(held, { given, move });
    if (given?.type === "bind" && held.isWritable && hasFolder(held, given.source) === false) {
      return `Docker's container ${name} sees different files at ${target} than ${given.source}, because that path was replaced or mounted over after the container started; ` +
        `undo that, or save the container's files with "docker cp ${name}:${target} DIR" and run "docker restart ${name}"`;
    }
  }
}

/** Omits memory, the files of the operating system, and secrets and configs that the service gets too. */
function heldMounts({ application, project, docker }: Move): HeldMount[] {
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
            service.template!.files.some((each) => each.target === target)
          : type === "tmpfs" || target.startsWith("/sys/") || target in (container.HostConfig.Tmpfs ?? {});
        return hasNoData ? [] : { service, container, target, source, isWritable: RW };
      })
    )
  );
}

/** What the Compose files mount at the same target. */
type Comparison = { given: Mount | undefined; move: UnplannedMove };

function keepsPath(held: HeldMount & { source: string }, { given, move }: Comparison): boolean {
  if (given?.type !== "bind") return false;
  const { source, container, isWritable } = held;
  const path = realPath(given.source);
  if (path === realPath(source) || hasFolder(held, path)) return true;
  // The project may have been renamed, or checked out again.
  const former = labelOf(container, "project.working_dir") ?? move.folder;
  return isWithin(source, former) && path === realPath(join(move.folder, relative(former, source))) &&
    (!isWritable || statOf(source) === undefined);
}

function keepsVolume(held: HeldMount & { source: DockerVolume }, { given, move }: Comparison): boolean {
  const { source, service, container, target } = held;
  if (given === undefined) return isAnonymous(source) && isDeclared(held, move);
  const isInherited = Boolean(container.HostConfig.VolumesFrom?.length);
  return sourcesOf(given, { ...move, service }).includes(source) &&
    (isInherited || posix.resolve("/", given.subpath) === posix.resolve("/", subpathOf(container, target)));
}

/** Reports whether the container's image has a `VOLUME` at the target. Without the image, the container's copy of that list counts. */
function isDeclared({ container, target }: HeldMount, { images }: UnplannedMove): boolean {
  const { Config } = images.find(({ Id }) => Id === container.Image) ?? container;
  return Object.keys(Config.Volumes ?? {}).some((path) => posix.resolve("/", path) === target);
}

function subpathOf({ HostConfig }: DockerContainer, target: string): string {
  return HostConfig.Mounts?.find(({ Target }) => posix.resolve("/", Target) === target)?.VolumeOptions
    ?.Subpath ?? "";
}

/** Reports whether the folder that a container has mounted is at `path` now; undefined if this process cannot look into it. */
function hasFolder({ container: { Id, State }, target }: HeldMount, path: string): boolean | undefined {
  try {
    // In another pid namespace, the number means another process.
    if (!Deno.readTextFileSync(`/proc/${State.Pid}/cgroup`).includes(Id)) return undefined;
    // A target with symbolic links is listed under another path, and would lead out of the container.
    const mounts = Deno.readTextFileSync(`/proc/${State.Pid}/mountinfo`).split("\n");
    if (!mounts.some((line) => line.split(" ")[4] === target)) return undefined;
    const mounted = Deno.statSync(`/proc/${State.Pid}/root${target}`);
    const present = statOf(path);
    return mounted.isDirectory ? mounted.dev === present?.dev && mounted.ino === present.ino : undefined;
  } catch {
    return undefined; // it does not run, or this user is not root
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
  const recreate = `docker compose up -d --no-deps --force-recreate${
    isInherited ? " --renew-anon-volumes" : ""
  } ${labelOf(container, "service")}`;
  return `Docker's container ${
    nameOf(container)
  } has ${had} at ${target}, where these Compose files mount ${wanted}; ` +
    "pass the -f and --env-file that define Docker's mount, or add that mount to the Compose files. " +
    `To continue without that data${
      isInherited ? " and the service's anonymous volumes" : ""
    }, first run "${recreate}"`;
}
