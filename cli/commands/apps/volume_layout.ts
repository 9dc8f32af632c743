/**
 * Puts the paths of one group of services into one volume. Each path is first planned as a volume `APP.NAME` of its own, and becomes the
 * folder `NAME` of a shared volume here. Only paths that are new in the same deployment share one: so a volume is filled and discarded as
 * a whole, and existing data never changes its place. The agent remembers the layout. See docs/explanations/compose.md.
 */

import { posix } from "node:path";
import { entryFor, isFolderVolume } from "../../../agent/spec/mount_sources.ts";
import { requestedVolumes } from "../../../agent/spec/mounts.ts";
import { groupsOf } from "../../../agent/spec/service_groups.ts";
import { isSharedVolume, sharedVolumeName, type VolumePart } from "../../../agent/spec/volume_parts.ts";
import type { AppFolders, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import { shareCopies } from "../../compose/volume_copies.ts";
import type { Deployment } from "./deployment.ts";
import type { Conversion } from "./node_folders/conversions.ts";
import type { Surveyor } from "./node_folders/survey.ts";

/** The parts of shared volumes, by the names of the volumes that their paths would have alone. */
type Layout = ReadonlyMap<string, VolumePart>;

/** Paths that can share a volume, by those names, and the service after which it is named. */
interface Batch {
  service: string;
  names: string[];
}

/** Gives the paths of a project the places that earlier deployments have chosen. A second call changes nothing. */
export function useKnownLayout(project: ComposeApplication, folders: AppFolders | undefined): void {
  const ownName = ({ volume, subpath }: VolumePart) =>
    subpath === "" ? volume : `${project.application.name}.${subpath}`;
  useLayout(project, new Map(folders?.parts.map((part) => [ownName(part), part])));
}

/** Chooses the places of a project's new paths, and of these folders of nodes. Changes the project, and returns the changed conversions. */
export async function shareVolumes(
  conversions: readonly Conversion[],
  deployment: Surveyor,
): Promise<Conversion[]> {
  const { project, known: { folders }, api, action } = deployment;
  useKnownLayout(project, folders);
  const batches = batchesOf(conversions, deployment);
  if (batches.length === 0) return [...conversions];
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const layout = planLayout(batches, {
    ...deployment,
    conversions,
    existing: volumes.map(({ name }) => name),
  });
  useLayout(project, layout);
  return conversions.map((each) => ({
    ...placed(each, layout),
    places: each.places.map((place) => placed(place, layout)),
  }));
}

/**
 * Returns the paths of each group that the cluster does not know. Their copies and backups are equal, because those belong to the group.
 * Only services that start now count, so that an occasional job does not tie others together for good.
 */
function batchesOf(
  conversions: readonly Conversion[],
  { project, known: { folders }, services: named, root }: Surveyor,
): Batch[] {
  const { name: application, services } = project.application;
  const convertedBy = (service: Service) =>
    conversions.filter(({ binds }) => binds.some((bind) => bind.service === service)).map(({ volume }) =>
      volume
    );
  const pathsOf = (service: Service) => [
    ...projectMounts(service, project).map(({ source }) => source),
    ...convertedBy(service),
  ];
  const isPerNode = ({ isGlobal, template }: Service) => isGlobal || template!.onePerNode;
  const settled = [
    ...[...folders?.parts ?? [], ...folders?.origins ?? []].map(({ volume }) => volume),
    ...services.filter(isPerNode).flatMap(pathsOf),
  ];
  const isNew = (name: string) =>
    isFolderVolume(name, application) && !isSharedVolume(name) && !settled.includes(name);
  // One machine fills a volume. Only for its root does a node read the project.
  const machineOf = (name: string) => {
    const source = conversions.find(({ volume }) => volume === name)?.source;
    return source?.isCalled && root !== undefined ? undefined : source?.nodeId;
  };
  const starting = services.filter(({ name, isDisabled }) =>
    !isDisabled && (named.length === 0 || named.includes(name))
  );
  return groupsOf(starting, (each) => [...requestedVolumes(each.template!), ...convertedBy(each)])
    .flatMap(({ members }) => {
      const byMachine = Map.groupBy(new Set(members.flatMap(pathsOf).filter(isNew)), machineOf);
      return Array.from(byMachine.values(), (names) => ({ service: members[0].name, names }));
    }).filter(({ names }) => names.length > 1);
}

/** Names the shared volumes. `existing` has the names of the cluster's volumes. */
function planLayout(
  batches: readonly Batch[],
  { project, known: { folders }, conversions, existing }: Pick<Deployment, "project" | "known"> & {
    conversions: readonly Conversion[];
    existing: readonly string[];
  },
): Layout {
  const application = project.application.name;
  const layout = new Map<string, VolumePart>();
  const taken = new Set(folders?.parts.map(({ volume }) => volume));
  const complete = existing.filter((name) =>
    !folders?.origins.some(({ volume, isIncomplete }) => volume === name && isIncomplete)
  );
  for (const { service, names } of batches) {
    const fresh = names.filter((name) => !existing.includes(name));
    if (fresh.length < 2) continue;
    // A project uses a volume that was imported or restored under its name. Folders of nodes are always copied anew.
    const avoided = conversions.some(({ volume }) => fresh.includes(volume)) ? complete : [];
    let volume: string;
    let count = 0;
    do volume = sharedVolumeName({ application, service, count: ++count }); while (
      taken.has(volume) || avoided.includes(volume)
    );
    taken.add(volume);
    for (const name of fresh) layout.set(name, { volume, subpath: name.slice(application.length + 1) });
  }
  return layout;
}

function useLayout(project: ComposeApplication, layout: Layout): void {
  const { services } = project.application;
  for (const mount of services.flatMap((each) => projectMounts(each, project))) {
    const { volume, subpath } = placed({ volume: mount.source, subpath: mount.subpath }, layout);
    Object.assign(mount, { source: volume, subpath });
  }
  project.seeds = project.seeds.map((each) => placed(each, layout));
  project.keptFiles = project.keptFiles.map((each) => placed(each, layout));
  shareCopies(services.map(({ template }) => template!));
}

/** Returns the mounts of a service that have a path of the project in a volume. */
function projectMounts({ name: service, template }: Service, { localMounts }: ComposeApplication) {
  return template!.mounts.filter(({ type, target }) =>
    type === "volume" && entryFor({ service, target }, localMounts) !== undefined
  );
}

function placed<T extends VolumePart>(item: T, layout: Layout): T {
  const part = layout.get(item.volume);
  if (!part?.subpath) return item;
  return { ...item, volume: part.volume, subpath: posix.join(part.subpath, item.subpath) };
}
