/**
 * Rejects changes that would silently give a service other data: a different source for a mount whose data
 * was copied into a volume (a guarded mount), an empty path that used to have files, or an incompletely
 * copied volume. Performs no I/O.
 */

import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import type { Mount } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  GuardedMountSchema,
  type MountSources,
  type VolumeOrigin,
} from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { denied, type Scope } from "../../rpc/scope.ts";
import {
  entryFor,
  flagsFor,
  guardFor,
  isSeededVolume,
  type MountKey,
  mountName,
  mountsOf,
  pathBelow,
  type SourceChange,
  sourceChanges,
  withKeptSources,
} from "../../spec/home/mount_sources.ts";
import { hostPathOf } from "../../spec/home/project_home.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/**
 * A proposed deployment, rollback or job, together with what the cluster knows about the application's data.
 */
export interface Proposal {
  application: string;
  /** The services that the proposed deployment, rollback or job changes. */
  services: readonly Service[];
  sources: MountSources;
  folders: AppFolders;
  action: string;
  scope?: Scope;
  isDryRun?: boolean;
}

/** Returns all mounts of these services, each with its service's name and its target path. */
export function placedMounts(services: readonly Service[]): (MountKey & { mount: Mount })[] {
  return services.flatMap((each) =>
    mountsOf(each).map((mount) => ({ service: each.name, target: mount.target, mount }))
  );
}

/** Returns whether the user has chosen to switch a mount to its new source. */
function isSwitched(place: MountKey, { choices }: MountSources): boolean {
  return entryFor(place, choices)?.keeps === false;
}

/**
 * Returns the services with their previous mount sources restored wherever the user chose to keep them.
 * Throws `precondition` if a source has changed and the user has made no choice.
 */
export function withChosenSources(proposal: Proposal, present: readonly Service[]): Service[] {
  const { services, scope, action } = proposal;
  const changes = services.map((service) => guardedChanges(service, { ...proposal, present }));
  requireUnwrittenSeedPaths(changes.flat(), { ...proposal, present });
  const open = changes.flat().filter(({ choice }) => choice === undefined);
  if (open.length > 0) {
    throw cannot(
      action,
      "precondition",
      `${open.map((each) => changeText(each, proposal)).join("; ")}; add ${
        flagsFor(open, "keep")
      } to keep using the ` +
        `present data, or ${flagsFor(open, "switch")} to use the other source without it${
          procedureText(open, proposal)
        }`,
    );
  }
  return services.map((service, at) => {
    const kept = changes[at].filter(({ choice }) => choice === "keep");
    const result = withKeptSources(service, kept);
    const foreign = scope &&
      result.template.mounts.find(({ type, source, target }) =>
        kept.some((each) => each.target === target) && (type !== "volume" || !scope.owns(source))
      );
    if (foreign) {
      throw denied("keep the source of", foreign.target, "only volumes in the scope can be mounted");
    }
    return result;
  });
}

/**
 * Returns an error text if the application's volumes are outdated because it was migrated back to Docker.
 * Otherwise returns undefined.
 */
export function outdatedProblem(directories: AppFolders | undefined): string | undefined {
  const names = Object.keys(directories?.outdated ?? {}).sort();
  if (names.length === 0) return undefined;
  const commands = names.map((name) => commandLine`hypercore volume remove ${name}`).join("; ");
  return 'it was migrated back to Docker, so its volumes here are outdated; repeat "down --to-docker" if that was interrupted, ' +
    `or else delete them with "${commands}", and deploy again, with --from-docker if Docker runs it`;
}

/**
 * Throws `precondition` if a service would start on an incomplete copy of its data, which an interrupted or
 * concurrent deployment has begun.
 */
export function requireCompleteCopies({ services, folders, sources, isDryRun, action }: Proposal): void {
  const refuse = (reason: string) => cannot(action, "precondition", reason);
  if (sources.copyId !== "" && sources.copyId !== folders.copyId) {
    throw refuse("another deployment has begun to copy its data meanwhile; try again");
  }
  const own = isDryRun || sources.copyId !== "" ? sources.copies : [];
  const open = folders.origins.filter((origin) =>
    origin.isIncomplete && !own.some((each) => each.volume === origin.volume) &&
    !(isDryRun && origin.kind === "docker" && isReplaced(origin, sources))
  );
  if (open.some(({ kind }) => kind === "docker")) {
    throw refuse(
      "its migration from Docker was interrupted or is still running, so only Docker has all its data; " +
        '"hypercore up --from-docker" copies it again, and --no-from-docker deletes the copies here and starts without that data',
    );
  }
  for (const origin of open) {
    const users = placedMounts(services).filter((each) =>
      each.mount.source === origin.volume && !isSwitched(each, sources)
    );
    if (users.length === 0) continue;
    throw refuse(
      `the copy of ${origin.path} to the volume ${origin.volume} was interrupted or is still running; deploy again from that project, or add ${
        flagsFor(users, "switch")
      } to use a volume that may be empty or outdated`,
    );
  }
}

/**
 * For a volume that an earlier deployment left incompletely copied, returns whether the new deployment would
 * delete it. The new deployment then either copies the data again, or starts without the data.
 */
export function isReplaced({ volume, kind }: VolumeOrigin, { copies, abandonsMove }: MountSources): boolean {
  return copies.some((each) => each.volume === volume) ||
    (kind === "docker" && (abandonsMove || copies.some((each) => each.kind === "docker")));
}

/**
 * Throws `precondition` if a service would stop mounting a volume that was filled from a project path, and
 * mount a parent directory of that path instead. That directory lacks everything that was written to the
 * volume after it was filled.
 */
export function requireInnerPaths(
  { services, folders, sources, action }: Proposal,
  present: readonly Service[],
): void {
  const mounts = placedMounts(services);
  const added = sources.localMounts.filter((each) =>
    entryFor(each, mounts)?.mount.readOnly === false && !isSwitched(each, sources) &&
    !entryFor(each, placedMounts(present)) && !guardFor(each, folders.mounts)
  );
  for (const { path, volume } of folders.origins.filter(({ kind }) => kind === "project")) {
    for (const outer of added.filter((each) => pathBelow(path, each.path))) {
      const { service } = outer;
      const target = folders.mounts.find((each) => each.service === service && each.mount!.source === volume)
        ?.mount?.target;
      if (target === undefined || entryFor({ service, target }, mounts)) continue;
      throw cannot(
        action,
        "precondition",
        `${mountName(outer)} mounts ${outer.path}, whose current data is partly in the volume ${volume}; ` +
          `also mount ${path} at ${target} as before and add ${flagsFor([{ service, target }], "keep")}, ` +
          `or add ${flagsFor([outer], "switch")} to do without that data`,
      );
    }
  }
}

/**
 * Throws `precondition` if a read-only mounted path is empty now, although the last deployment sent files
 * from it. That can happen in a fresh clone of the project.
 */
export function requireSentFiles({ services, sources, action }: Proposal, present: readonly Service[]): void {
  const isEmptyIn = (all: readonly Service[], { service, target }: MountKey) => {
    const { mounts = [], files = [] } = all.find(({ name }) => name === service)?.template ?? {};
    if (mounts.some((each) => each.target === target && each.type === "image")) return false;
    return files.find((each) => each.target === target)?.isEmpty;
  };
  const emptied = sources.localMounts.filter((each) =>
    isEmptyIn(services, each) && isEmptyIn(present, each) === false && !isSwitched(each, sources)
  );
  if (emptied.length === 0) return;
  const paths = [...new Set(emptied.map(({ path }) => path))].join(", ");
  throw cannot(
    action,
    "precondition",
    `the last deploy sent files in ${paths}, and this checkout has none there; add them, ` +
      `or add ${flagsFor(emptied, "switch")} to replace them with an empty directory`,
  );
}

type Change = Proposal & { present: readonly Service[] };

/**
 * Returns the mounts of a service whose source would change in a way that the user must confirm. A mount of a
 * host path, even inside a managed directory, may change to another source without confirmation, as in
 * Docker. It needs confirmation only if the new source is a volume filled from a host path.
 */
function guardedChanges(
  service: Service,
  { application, folders, sources: { choices }, present }: Change,
): SourceChange[] {
  const written = placedMounts(present).filter(({ mount }) => !mount.readOnly && hostPathOf(mount, folders));
  const guards = [...folders.mounts, ...written.map((each) => create(GuardedMountSchema, each))];
  return sourceChanges(service, { guards, choices }).filter(({ guard, given }) => {
    if (hostPathOf(guard.mount!, folders) === undefined) return guard.mount!.type === "volume";
    return given.type === "volume" &&
      (given.source === guard.volume || isSeededVolume(given.source, { ...folders, application }));
  });
}

/**
 * Throws if a volume would be seeded from a host path that a deployed service writes to. The user cannot
 * override this, because the copy would be inconsistent and lack the last writes.
 */
function requireUnwrittenSeedPaths(
  changes: readonly SourceChange[],
  { application, folders, sources, present, action }: Change,
): void {
  const busy = changes.filter(({ service, guard: { mount }, given }) =>
    !mount!.readOnly && hostPathOf(mount!, folders) && present.some(({ name }) => name === service) &&
    sources.copies.some(({ volume }) => volume === given.source)
  );
  if (busy.length === 0) return;
  throw cannot(
    action,
    "precondition",
    `${mountName(busy[0])} writes to ${
      hostPathOf(busy[0].guard.mount!, folders)
    }, and would get a copy instead; ` +
      `to take the data along, run "${commandLine`hypercore down ${application}`}", and then deploy from the directory that has it, ` +
      `with --no-in-place ${flagsFor(busy, "switch")}`,
  );
}

/**
 * Returns instructions for copying a volume's data to the host path that replaces the volume. Returns "" if
 * no change is of that kind.
 */
function procedureText(changes: readonly SourceChange[], { application, folders }: Proposal): string {
  const leaving = changes.filter(({ given }) => hostPathOf(given, folders) !== undefined);
  if (leaving.length === 0) return "";
  const commands = Array.from(
    new Set(leaving.map(({ guard }) => guard.mount!.source)),
    (volume) => `"${commandLine`hypercore volume export ${volume} | tar -xp --numeric-owner -C NEW_DIR`}"`,
  );
  return `; to take the data along, first run "${commandLine`hypercore down ${application}`}" and ${
    commands.join(" and ")
  }, ` +
    "and replace the files at the path by those; --no-in-place deploys copies of the project's paths";
}

function changeText(change: SourceChange, { folders, sources }: Proposal): string {
  const textOf = (mount: Mount) => {
    const { type, source, subpath } = mount;
    const path = hostPathOf(mount, folders);
    if (path !== undefined) return `the node's path ${path}`;
    if (type === "share") return `the share ${source}`;
    if (type !== "volume") return type === "tmpfs" ? "a tmpfs" : "a read-only copy";
    const origin = [...folders.origins, ...sources.copies].find(({ volume }) => volume === source);
    const from = origin?.kind === "docker" ? "Docker" : origin?.path;
    return `the volume ${posix.join(source, subpath)}${from ? ` (from ${from})` : ""}`;
  };
  return `${mountName(change)} has its data in ${textOf(change.guard.mount!)}, and would get ${
    textOf(change.given)
  } instead`;
}
