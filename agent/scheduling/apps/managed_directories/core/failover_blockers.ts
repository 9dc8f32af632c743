/**
 * Finds what would prevent a project in a managed directory from failing over. One service can block the
 * whole project, because all services share the directory's volume. Performs no I/O.
 */

import { posix } from "node:path";
import type { AppFolders, Service } from "../../../../../proto/gen/hypercore/v1/app_pb.ts";
import { pinnedDirectories, unpinnedPaths } from "../../../../spec/directories.ts";
import { requestedVolumes } from "../../../../spec/mounts.ts";
import { groupWith } from "../../../../spec/service_groups.ts";

/**
 * A project whose directory is a mirrored volume, and the services that fail over together with that volume.
 */
export interface ManagedProject {
  folder: string;
  volume: string;
  services: readonly Service[];
}

/**
 * Returns the project's directory, volume and services if the whole project directory is a managed directory
 * with mirrors. Otherwise returns undefined.
 */
export function mirroredProject(
  services: readonly Service[],
  { home, volumes }: AppFolders,
): ManagedProject | undefined {
  const whole = volumes.find(({ path }) => path === home?.folder);
  if (whole === undefined) return undefined;
  const active = services.filter(({ isDisabled }) => !isDisabled);
  const { members } = groupWith([whole.volume], active, ({ template }) => requestedVolumes(template!));
  const isMirrored = members.some(({ template }) => template!.volumeCopies > 1);
  return isMirrored ? { folder: whole.path, volume: whole.volume, services: members } : undefined;
}

/** Returns the host paths and devices that a service needs on every node that runs it. */
export function needsOfNode({ template }: Service): string[] {
  return [...unpinnedPaths(template!), ...template!.devices.map((each) => each.split(":")[0])];
}

/**
 * Returns why a project could not fail over, with possible remedies, or undefined if it could. `refusals` has
 * one row per other node, with that node's reason for rejecting each service. `isNew` means that the
 * directory is not a managed directory yet.
 */
export function failoverProblem(
  { folder, volume, services }: ManagedProject,
  { refusals, isNew }: { refusals: readonly (readonly string[])[]; isNew: boolean },
): string | undefined {
  const problem = ({ name, template }: Service, { need, remedy }: { need: string; remedy: string }) => {
    const flags = template!.mounts.filter(({ source }) => source === volume)
      .map(({ subpath }) => `--exclude-folder ${posix.join(folder, subpath)}`);
    const otherwise = isNew && flags.length > 0
      ? `leave ${name} on this node and mirror the other directories, with ${flags.join(" ")}`
      : `move ${name} to a project of its own, or do without mirrors, with --copies 1`;
    return `${name} needs ${need} of this node, which would keep all of ${folder} from failing over; ${remedy}; or ${otherwise}`;
  };
  for (const service of services) {
    const [need] = pinnedDirectories(service.template!);
    if (need === undefined) continue;
    const remedy =
      "move that into the project, make its directory a managed directory with --include-folder, " +
      "or list it in x-hypercore.shared_folders if every node has it";
    return problem(service, { need, remedy });
  }
  // Only missing paths and devices count. Other rejections, such as a lack of capacity, are temporary, and
  // `check` reports them.
  const lacks = refusals.map((row) =>
    services.flatMap((service, at) =>
      needsOfNode(service).filter((need) => row[at].includes(need)).map((need) => ({ service, need }))
    )
  );
  if (lacks.length === 0 || lacks.some(({ length }) => length === 0)) return undefined;
  const [[{ service, need }]] = lacks;
  return problem(service, {
    need,
    remedy: 'provide that on another node, and allow it there with "hypercore node allow"',
  });
}
