/** Refuses other sources for converted mounts, and incomplete copies. Without I/O. */

import { posix } from "node:path";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Location, MountSources, VolumeOrigin } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { denied, type Scope } from "../../../rpc/scope.ts";
import { withFolderVolumes } from "../../../spec/folder_volumes.ts";
import {
  entryFor,
  mountName,
  type MountPlace,
  mountsOf,
  type SourceChange,
  sourceChanges,
  withKeptSources,
} from "../../../spec/mount_sources.ts";
import { isInPart, isSamePart, partAround, pathInPart } from "../../../spec/volume_parts.ts";
import { refusal } from "../check_application.ts";

/** A deployment, rollback or job, with what the cluster knows of its application's data. */
export interface Proposal {
  application: string;
  /** Those that it changes. */
  services: readonly Service[];
  sources: MountSources;
  folders: AppFolders;
  action: string;
  scope?: Scope;
  isDryRun?: boolean;
}

/** Returns the mounts of services, each with its place. */
export function placedMounts(services: readonly Service[]): (MountPlace & { mount: Mount })[] {
  return services.flatMap((each) =>
    mountsOf(each).map((mount) => ({ service: each.name, target: mount.target, mount }))
  );
}

/** Reports whether the user has chosen the given source for a mount. */
export function isSwitched(place: MountPlace, { choices }: MountSources): boolean {
  return entryFor(place, choices)?.keeps === false;
}

/** Returns the flags that make one choice for these mounts. */
export function flagsFor(places: readonly MountPlace[], choice: "keep" | "switch"): string {
  const quoted = (text: string) => /^[\w./:=@+-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
  return places.map((place) => `--mount-data ${quoted(`${mountName(place)}=${choice}`)}`).join(" ");
}

/** Returns the services with the sources that the user keeps. Throws `precondition` for a changed source without a choice. */
export function withChosenSources(proposal: Proposal): Service[] {
  const { services, folders, sources: { choices }, scope, action } = proposal;
  const changes = services.map((service) => {
    // A folder that becomes a volume now keeps its data.
    const guards = folders.mounts.filter((each) => each.service === service.name).map((guard) => {
      const alone = { ...service, template: { ...service.template!, mounts: [guard.mount!] } };
      return { ...guard, mount: withFolderVolumes(alone, folders.volumes).template!.mounts[0] };
    });
    return sourceChanges(service, { guards, choices });
  });
  const open = changes.flat().filter(({ choice }) => choice === undefined);
  if (open.length > 0) {
    throw refusal(
      action,
      "precondition",
      `${open.map((each) => changeText(each, proposal)).join("; ")}; add ${
        flagsFor(open, "keep")
      } to go on with the ` +
        `present data, or ${flagsFor(open, "switch")} to use the other source without it`,
    );
  }
  return services.map((service, at) => {
    const kept = changes[at].filter(({ choice }) => choice === "keep");
    const result = withKeptSources(service, kept);
    const foreign = scope &&
      result.template!.mounts.find(({ type, source, target }) =>
        kept.some((each) => each.target === target) && (type !== "volume" || !scope.owns(source))
      );
    if (foreign) {
      throw denied("keep the source of", foreign.target, "only volumes in the scope can be mounted");
    }
    return result;
  });
}

/** Returns why an application whose data has left the cluster cannot be deployed; undefined for any other. */
export function outdatedProblem(folders: AppFolders | undefined): string | undefined {
  const names = Object.keys(folders?.outdated ?? {}).sort();
  if (names.length === 0) return undefined;
  const commands = names.map((name) => `hypercore volume remove ${name}`).join("; ");
  return 'it has returned to Docker, so its volumes here are outdated; repeat "down --to-docker" if that was interrupted, ' +
    `or else delete them with "${commands}", and deploy again, with --from-docker if Docker runs it`;
}

/** Throws `precondition` if a service would start on a copy that an interrupted or concurrent deployment has begun. */
export function requireCompleteCopies({ services, folders, sources, isDryRun, action }: Proposal): void {
  const refuse = (reason: string) => refusal(action, "precondition", reason);
  if (sources.copyId !== "" && sources.copyId !== folders.copyId) {
    throw refuse("another deployment has begun to copy its data meanwhile; try again");
  }
  const own = isDryRun || sources.copyId !== "" ? sources.copies : [];
  const open = folders.origins.filter((origin) =>
    origin.isIncomplete && !own.some((each) => isSamePart(each, origin)) &&
    !(isDryRun && origin.kind === "docker" && isReplaced(origin, sources))
  );
  if (open.some(({ kind }) => kind === "docker")) {
    throw refuse(
      "its move from Docker was interrupted or still runs, so only Docker has all its data; " +
        '"hypercore up --from-docker" copies it again, and --no-from-docker deletes the copies here and starts without that data',
    );
  }
  for (const origin of open) {
    const users = placedMounts(services).filter((each) =>
      isInPart(each.mount, origin) && !isSwitched(each, sources)
    );
    if (users.length === 0) continue;
    const { path = "its folder", node, host } = origin.locations.at(0) ?? {};
    throw refuse(
      `the copy of ${path} to the volume ${origin.volume} was interrupted or still runs; deploy again from that project on ${
        node || host
      }, or add ${flagsFor(users, "switch")} to use a volume that may be empty or outdated`,
    );
  }
}

/** Reports whether a deployment deletes this copy if it is incomplete, to make it again or to do without it. */
export function isReplaced({ volume, kind }: VolumeOrigin, { copies, abandonsMove }: MountSources): boolean {
  return copies.some((each) => each.volume === volume) ||
    (kind === "docker" && (abandonsMove || copies.some((each) => each.kind === "docker")));
}

/** Returns a location as the user has written it. */
export function locationText(
  { projectPath, path }: Pick<Location, "path"> & { projectPath?: string },
): string {
  return projectPath ? projectPath.replace(/^(?!\.\.?(\/|$))/, "./") : path;
}

function changeText(change: SourceChange, { folders, sources }: Proposal): string {
  const textOf = (mount: Mount) => {
    const { type, source } = mount;
    if (type === "bind") return `the node's path ${source}`;
    if (type !== "volume") {
      return type === "content" ? "files that are sent with the application" : `a ${type}`;
    }
    const origin = [...folders.origins, ...sources.copies].find((each) => isInPart(mount, each));
    const location = origin?.locations.at(0) ??
      folders.volumes.find((each) => isInPart(mount, partAround(each)));
    const from = origin?.kind === "docker" ? "Docker" : location && locationText(location);
    return `the volume ${posix.join(source, from && pathInPart(mount) === "" ? "" : mount.subpath)}${
      from ? ` (from ${from})` : ""
    }`;
  };
  const local = entryFor(change, sources.localMounts)?.location;
  const { given, guard } = change;
  // The same path gets another volume when a mount around it comes or goes.
  const isPart = given.type === "volume" && pathInPart(given) !== pathInPart(guard.mount!);
  const next = local === undefined || isPart
    ? textOf(given)
    : `${given.type === "content" ? "a read-only copy of " : ""}${locationText(local)}`;
  return `${mountName(change)} has its data in ${textOf(guard.mount!)}, and would get ${next} instead`;
}
