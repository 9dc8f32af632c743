/**
 * Finds what would prevent mirrored services from failing over. One service blocks all services that share a
 * volume with it, which is the whole project if the project directory is a managed directory. Performs no I/O.
 */

import { posix } from "node:path";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { pinnedDirectories, unpinnedPaths } from "../../../spec/directories.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { groupWith } from "../../../spec/service_groups.ts";
import { nodeGrants } from "../../../spec/host/host_privileges.ts";
import { allowCommand, entryFor, pathEntry } from "../../../../runtime/access/allowlist.ts";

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
  const { members } = groupWith([whole.volume], active, ({ template }) => requestedVolumes(template));
  const isMirrored = members.some(({ template }) => template.volumeCopies > 1);
  return isMirrored ? { folder: whole.path, volume: whole.volume, services: members } : undefined;
}

/**
 * Returns why a project could never fail over, with possible remedies, or undefined if it could. `isNew` means
 * that the directory is not a managed directory yet.
 */
export function failoverProblem(
  { folder, volume, services }: ManagedProject,
  { isNew }: { isNew: boolean },
): string | undefined {
  const pinned = services.find(({ template }) => pinnedDirectories(template).length > 0);
  if (pinned === undefined) return undefined;
  const { name, template } = pinned;
  const [need] = pinnedDirectories(template);
  const flags = template.mounts.filter(({ source }) => source === volume)
    .map(({ subpath }) => commandLine`--exclude-folder ${posix.join(folder, subpath)}`);
  const remedy =
    "move that into the project, make its directory a managed directory with --include-folder, " +
    "or list it in x-hypercore.shared_folders if every node has it";
  const otherwise = isNew && flags.length > 0
    ? `leave ${name} on this node and mirror the other directories, with ${flags.join(" ")}`
    : `move ${name} to a project of its own, or do without mirrors, with --copies 1`;
  return `${name} needs ${need} of this node, which would keep all of ${folder} from failing over; ${remedy}; or ${otherwise}`;
}

/** Returns the allowlist entries, without `app:NAME:`, that a service needs on every node that runs it. */
export function needsOfNode({ template }: Service): string[] {
  const paths = template.mounts.filter(({ source }) => unpinnedPaths(template).includes(source))
    .map(({ source, readOnly }) => pathEntry({ path: source, access: readOnly ? "ro" : "rw" }));
  return [...nodeGrants(template), ...paths];
}

/**
 * Returns a warning if no other node could run `service`, because each lacks a path, device or privilege.
 * `verdicts` has each other node's answer about the service, if it has given one. The warning also
 * names the other `services` that share volumes with the service.
 */
export function failoverWarning(
  service: Service,
  { application, services, verdicts }: {
    application: string;
    services: readonly Service[];
    verdicts: readonly ({ lacksHostAccess: boolean } | undefined)[];
  },
): string | undefined {
  const { name, template } = service;
  const needs = needsOfNode(service);
  // Other rejections, such as a lack of capacity, are temporary, and `hypercore check` reports them.
  const isUnmet = verdicts.every((each) => each?.lacksHostAccess);
  if (verdicts.length === 0 || !(template.homeTie || isUnmet)) return undefined;
  const { members } = groupWith(
    requestedVolumes(template),
    services,
    (each) => requestedVolumes(each.template),
  );
  const blocked = [...new Set([name, ...members.map((each) => each.name)])].join(", ");
  if (template.homeTie) {
    return `${blocked} cannot fail over, because ${name} stays on ${template.homeTie.node}: ${template.homeTie.reason}`;
  }
  return `${blocked} cannot fail over until another node provides what ${name} needs; run this on that node: ` +
    allowCommand(...needs.map((need) => entryFor(application, need)));
}
