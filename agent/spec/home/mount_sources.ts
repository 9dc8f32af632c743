/**
 * Detects changes to the sources of a service's mounts. For each mount, a record called a guard
 * (`GuardedMount`) names the source that currently holds the mount's data, so that a deployment cannot switch
 * away from that data unnoticed. See docs/explanations/storage.md.
 */

import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import { type Mount, MountSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type GuardedMount,
  GuardedMountSchema,
  type LocalMount,
  type MountChoice,
  type VolumeOrigin,
} from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import {
  isOfManagedDirectory,
  isOfSlot,
  serviceVolumeName,
} from "../../../runtime/volumes/generated_names.ts";

/** Identifies a mount within an application. */
export interface MountKey {
  service: string;
  target: string;
}

/** A mount whose requested source (`given`) differs from the recorded source of its data (`guard`). */
export interface SourceChange extends MountKey {
  guard: GuardedMount;
  given: Mount;
  /** The user's `--mount-data` choice from this or an earlier deployment. Undefined if there is none. */
  choice: "keep" | "switch" | undefined;
}

/** Returns `SERVICE:TARGET`, as in `--mount-data` and in messages. */
export function mountName({ service, target }: MountKey): string {
  return `${service}:${target}`;
}

/**
 * Returns the last entry with the same service and mount target as `place`, or undefined if there is none.
 */
export function entryFor<T extends MountKey>(place: MountKey, entries: readonly T[]): T | undefined {
  return entries.findLast((each) => mountName(each) === mountName(place));
}

/** Returns a service's mounts. Files that are sent with the application count as mounts of the type `content`. */
export function mountsOf({ template }: Service): Mount[] {
  const { mounts, files } = template;
  const sent = files.filter(({ target }) => !mounts.some((each) => each.target === target));
  return [
    ...mounts,
    ...sent.map(({ target }) => create(MountSchema, { type: "content", target, readOnly: true })),
  ];
}

/** Returns a key that is equal for mounts of the same data: `TYPE:SOURCE`, including the subpath. */
export function sourceKey({ type, source, subpath }: Mount): string {
  return `${type}:${type === "bind" ? posix.resolve("/", source) : posix.join(source, subpath)}`;
}

/**
 * Whether a volume was created for a bind-mounted directory or file of the application. The names of such
 * volumes begin with `APPLICATION.`. So do the names of anonymous volumes, but these contain two dots in a row.
 */
export function isDirectoryVolume(volume: string, application: string): boolean {
  return volume.startsWith(`${application}.`) && !volume.includes("..");
}

/**
 * Whether a volume was filled once with the files of a project path and is independent of it since, as
 * opposed to being mounted at that path as a managed directory.
 */
export function isSeededVolume(
  volume: string,
  { application, volumes }: Pick<AppFolders, "volumes"> & { application: string },
): boolean {
  return isDirectoryVolume(volume, application) && !volumes.some((each) => each.volume === volume);
}

/**
 * Returns the targets of a service's anonymous volumes that lie inside a bind mount, such as
 * `/app/node_modules` in `.:/app`. Also works after the bind mount has been replaced with a copy or a volume.
 */
export function nestedAnonymousTargets(service: Service, application: string): string[] {
  const mounts = mountsOf(service);
  const binds = mounts.filter(({ type, source }) =>
    type === "volume"
      ? isDirectoryVolume(source, application) || isOfManagedDirectory(source)
      : type !== "tmpfs"
  );
  return mounts.filter(({ source, target }) =>
    source === serviceVolumeName({ application, service: service.name }, target) &&
    binds.some((outer) => target.startsWith(`${outer.target}/`))
  ).map(({ target }) => target);
}

/**
 * Returns `path` relative to `outer`, or undefined if it is neither `outer` nor inside it. Both are paths
 * relative to the project directory, as in `LocalMount.path`.
 */
export function pathBelow(path: string, outer: string): string | undefined {
  if (!`${path}/`.startsWith(`${outer}/`)) return undefined;
  const rest = path.slice(outer.length + 1);
  return rest.split("/")[0] === ".." ? undefined : rest;
}

/**
 * Returns the project directories whose files were copied into a volume once, so that their current data is
 * in that volume and no longer in the directory. The innermost directory comes first.
 */
function seededDirectories({ origins, mounts }: AppFolders): VolumeOrigin[] {
  return origins.filter(({ kind, volume }) =>
    kind === "project" && mounts.some(({ mount }) => mount!.source === volume && mount!.subpath === "")
  ).sort((a, b) => b.path.length - a.path.length);
}

/**
 * Returns, for each of an application's mounts, a record of where the mount's data is stored.
 *
 * A mount can lack a stored record, for example after its service was renamed. A record is then derived if
 * the mount's path lies in a directory that was copied into a volume ({@linkcode seededDirectories}).
 */
export function guardsOf(directories: AppFolders, localMounts: readonly LocalMount[]): GuardedMount[] {
  const seeded = seededDirectories(directories);
  const implied = localMounts.flatMap(({ service, target, path }) => {
    const origin = seeded.find((each) => pathBelow(path, each.path) !== undefined);
    if (origin === undefined || guardFor({ service, target }, directories.mounts) !== undefined) return [];
    const { volume } = origin;
    const mount = {
      type: "volume" as const,
      source: volume,
      subpath: pathBelow(path, origin.path),
      target,
      noCopy: true,
    };
    return create(GuardedMountSchema, { service, volume, mount });
  });
  return [...directories.mounts, ...implied];
}

/**
 * Returns the first entry in `guards` for a service's mount, or undefined if there is none. An entry records
 * where the mount's data came from.
 */
export function guardFor(
  { service, target }: MountKey,
  guards: readonly GuardedMount[],
): GuardedMount | undefined {
  return guards.find((each) => each.service === service && each.mount!.target === target);
}

/** Returns the `--mount-data` flags that apply the same choice to all these mounts. */
export function flagsFor(mounts: readonly MountKey[], choice: "keep" | "switch"): string {
  return mounts.map((mount) => commandLine`--mount-data ${mountName(mount)}=${choice}`).join(" ");
}

/** Returns an error message if a `--mount-data` choice names a mount that none of these services has. */
export function choiceProblem(
  choices: readonly MountKey[],
  services: readonly Service[],
): string | undefined {
  const unknown = choices.find(({ service, target }) =>
    !services.filter(({ name }) => name === service).flatMap(mountsOf).some((mount) =>
      mount.target === target
    )
  );
  return unknown &&
    `--mount-data: there is no mount "${
      mountName(unknown).slice(0, 256)
    }"; name a service and a path in its container`;
}

/**
 * Returns a service's mounts that request a different source than the one that currently has their data.
 * `guards` records the current source of each mount.
 */
export function sourceChanges(
  service: Service,
  { guards, choices }: { guards: readonly GuardedMount[]; choices: readonly MountChoice[] },
): SourceChange[] {
  return mountsOf(service).flatMap((given) => {
    const place = { service: service.name, target: given.target };
    const key = sourceKey(given);
    const guard = guardFor(place, guards);
    if (guard === undefined || sourceKey(guard.mount!) === key) return [];
    const keeps = entryFor(place, choices)?.keeps ?? (guard.aliases.includes(key) || undefined);
    return { ...place, guard, given, choice: keeps === undefined ? undefined : keeps ? "keep" : "switch" };
  });
}

/** Returns the service with these source changes reverted, so that the mounts keep their current data. */
export function withKeptSources(service: Service, changes: readonly SourceChange[]): Service {
  if (changes.length === 0) return service;
  const template = service.template;
  const changeAt = (target: string) => changes.find((each) => each.target === target);
  const mounts = mountsOf(service).flatMap((mount) => {
    const kept = changeAt(mount.target)?.guard.mount;
    if (kept === undefined) return mount.type === "content" ? [] : mount;
    // If the data to keep is in the replica's anonymous volume, which the image declares with VOLUME, list no
    // mount. The replica gets that volume automatically.
    if (isOfSlot(kept.source)) return [];
    return { ...kept, readOnly: mount.readOnly, noCopy: kept.noCopy || kept.subpath !== "" };
  });
  const files = template.files.filter(({ target }) => changeAt(target) === undefined);
  return { ...service, template: { ...template, mounts, files } };
}
