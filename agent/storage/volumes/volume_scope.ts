/**
 * What a token with a scope can do with volumes: list its own, create them with files, and edit these. That is what `deploy` needs for
 * the folders of a project, and no more than the token's workloads can do.
 *
 * @module
 */
import * as folder from "../../../proto/gen/hypercore/v1/folder_pb.ts";
import * as volume from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { all, denied, exampleName, type FieldRules, rules, type Scope } from "../../rpc/scope.ts";

/** Rules for the requests of `VolumeService`. */
export const VOLUME_FIELDS: FieldRules = [
  rules(volume.ListVolumesRequestSchema, {
    name: "free",
    // Otherwise every node would measure the volumes of others.
    sizes: ({ sizes, name }, scope) => void (sizes && requireOwn(name, scope)),
  }),
  rules(volume.ImportVolumeRequestSchema, { start: "nested", ...all("free", "data end") }),
  rules(volume.ImportVolumeStartSchema, { name: ({ name }, scope) => requireOwn(name, scope), node: "free" }),
];

/** Returns the rules for the requests of `FolderService`. */
export function folderFields(view: Pick<ClusterView, "withVolume">): FieldRules {
  const ownVolume = ({ volume }: { volume: string }, scope: Scope) => {
    requireOwn(volume, scope);
    const user = view.withVolume(volume)?.workload.id;
    if (user !== undefined && !scope.includes(user)) {
      throw denied("use volume", volume, "a volume cannot be used while a workload outside the scope has it");
    }
  };
  return [
    rules(folder.GetFolderSummaryRequestSchema, { volume: ownVolume, subpath: "free" }),
    rules(folder.ListFolderFilesRequestSchema, { volume: ownVolume, ...all("free", "subpath paths") }),
    rules(folder.UpdateFolderRequestSchema, {
      start: "nested",
      newMode: "nested",
      ...all("free", "removed data end kept"),
    }),
    rules(folder.FileModeSchema, all("free", "path mode")),
    rules(folder.UpdateFolderStartSchema, {
      volume: ownVolume,
      summary: "nested",
      ...all("free", "subpath paths stamp node baseVersion replacesData"),
    }),
    rules(folder.FolderSummarySchema, { ...all("free", "depth version isProvisional"), parts: "nested" }),
    rules(folder.FolderPartSchema, all("free", "stamp content modes written")),
  ];
}

/** Returns the volumes of a scope, without their paths on the nodes and without the names of other workloads. */
export function ownVolumes(list: volume.ListVolumesResponse, scope: Scope): volume.ListVolumesResponse {
  const volumes = list.volumes.filter(({ name }) => scope.owns(name)).map((each) =>
    each.usedBy !== "" && scope.includes(each.usedBy)
      ? { ...each, path: "" }
      : { ...each, path: "", usedBy: "", workload: "", target: "" }
  );
  return { ...ownOperations(list, scope), volumes };
}

/** Returns a response with only the operations on the volumes of a scope, without the names of workloads. */
export function ownOperations<List extends { operations: volume.VolumeOperation[] }>(
  list: List,
  scope: Scope,
): List {
  const own = list.operations.filter((each) => scope.owns(each.volume));
  return { ...list, operations: own.map((each) => ({ ...each, workload: "" })) };
}

function requireOwn(name: string, scope: Scope): void {
  if (!scope.owns(name)) {
    throw denied(
      "use volume",
      name,
      `it must belong to an application in the scope, as ${exampleName(scope)}_data does`,
    );
  }
}
