/** Small folders of a project that services only read travel with the application. In place, they need a volume instead. */

import { relative } from "node:path";
import { create } from "@bufbuild/protobuf";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { MountSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { GetFoldersResponse } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { enteredFolder } from "../../../compose/in_place.ts";
import { statOf } from "../../../compose/local_files.ts";
import type { ComposeApplication, LocalMount } from "../../../compose/types.ts";

/**
 * Gives volumes to the read-only folders that are in place at the application's home, and to those with the `added` paths. Every checkout
 * gets the same mounts in the same order, whatever files it has. The volumes have the names that they would have alone.
 */
export function keepReadOnlyFolders(
  project: ComposeApplication,
  { home, added = [] }: Pick<GetFoldersResponse, "home"> & { added?: readonly string[] },
): void {
  const { application, localMounts } = project;
  const placed = (home?.folders ?? []).map(({ folder }) =>
    folder!.subpath === "" ? folder!.volume : `${application.name}.${folder!.subpath}`
  );
  const folders = localMounts.filter(({ path, ownVolume }) =>
    (added.includes(path) || placed.includes(ownVolume)) &&
    localMounts.every((each) => each.path !== path || each.isReadOnly)
  );
  if (folders.length === 0) return;
  for (const local of localMounts) {
    const folder = folders.find(({ path }) => isWithin(local.path, path));
    if (folder !== undefined) mountFromVolume(local, { folder, project });
  }
  for (const folder of folders) addSeed(folder, project);
  const files = application.services.flatMap(({ template }) => template!.files);
  application.contents = application.contents.filter(({ digest }) =>
    files.some(({ record }) => record.endsWith(`/${digest}`))
  );
}

function mountFromVolume(
  { service, target, path, isReadOnly: readOnly }: LocalMount,
  { folder, project }: { folder: LocalMount; project: ComposeApplication },
): void {
  const template = project.application.services.find(({ name }) => name === service)!.template!;
  const source = folder.ownVolume;
  const subpath = relative(folder.path, path);
  template.files = template.files.filter((each) => each.target !== target);
  template.mounts = [
    ...template.mounts.filter((each) => each.target !== target),
    create(MountSchema, { type: "volume", source, subpath, target, readOnly, noCopy: true }),
  ];
}

function addSeed({ path, ownVolume: volume }: LocalMount, project: ComposeApplication): void {
  if (project.seeds.some(({ folder, file }) => folder === path && file === undefined)) return;
  if (enteredFolder(path, project.inPlace) !== undefined || !statOf(path)?.isDirectory) return;
  const inner = project.localMounts.filter((each) => isWithin(each.path, path));
  const services = inner.map(({ service }) => service);
  const isReadOnly = inner.every((each) => each.isReadOnly);
  project.seeds = [...project.seeds, { volume, subpath: "", folder: path, services, isReadOnly }];
}
