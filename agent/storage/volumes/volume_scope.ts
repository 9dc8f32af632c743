/**
 * Limits what a token that is restricted to some applications (its scope) can do with volumes. It can list
 * the volumes of those applications, and create them with files. `deploy` needs that for a project's
 * directories, and it is no more than the token's workloads can do. The token can also replace anonymous
 * volumes with empty ones, as `down` does. With `--data`, it can export, remove, back up and restore
 * its volumes.
 *
 * @module
 */
import * as volume from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { all, denied, exampleName, type FieldRules, ONE_RECORD, rules, type Scope } from "../../rpc/scope.ts";
import type { VolumeRecords } from "./volume_records.ts";

/**
 * Rules for which fields of `VolumeService` requests a token that is restricted to some applications may set.
 */
export const VOLUME_FIELDS: FieldRules = [
  rules(volume.ListVolumesRequestSchema, {
    name: "free",
    // A request for `sizes` must name a volume within the token's scope. Otherwise it would make every node
    // measure the volumes of other applications.
    sizes: ({ sizes, name }, scope) => void (sizes && requireOwn(name, scope)),
  }),
  rules(volume.SetAsideVolumeRequestSchema, {
    name: ({ name, isRenewal }, scope) => {
      requireOwn(name, scope);
      if (!isRenewal || !name.includes("..")) {
        throw denied("set aside", name, "only anonymous volumes can be renewed");
      }
    },
    ...all("free", "node isRenewal"),
  }),
  rules(volume.ExportVolumeRequestSchema, { name: ownVolume, ...all("free", "node fromSnapshot") }),
  rules(volume.RemoveVolumeRequestSchema, {
    name: ownVolume,
    node: "free",
    lost: "free",
    isManagedDirectory: "free",
  }),
  rules(volume.AcknowledgeVolumeRequestSchema, { name: ownVolume }),
  rules(volume.ImportVolumeRequestSchema, { start: "nested", ...all("free", "data end") }),
  rules(volume.ImportVolumeStartSchema, {
    name({ name }, scope) {
      requireOwn(name, scope);
      scope.requireShare("volumes", { added: ONE_RECORD, action: `create volume "${name.slice(0, 128)}"` });
    },
    node: "free",
  }),
];

/**
 * Returns only the volumes of the applications in a token's scope, without their paths on the nodes and
 * without the names of other workloads.
 */
export function ownVolumes(list: volume.ListVolumesResponse, scope: Scope): volume.ListVolumesResponse {
  const volumes = list.volumes.filter(({ name }) => scope.owns(name)).map((each) =>
    each.usedBy !== "" && scope.includes(each.usedBy)
      ? { ...each, path: "" }
      : { ...each, path: "", usedBy: "", workload: "", target: "" }
  );
  return { ...ownOperations(list, scope), volumes };
}

/**
 * Returns a response with only the operations on the volumes of the applications in a token's scope, without
 * the names of workloads.
 */
export function ownOperations<List extends { operations: volume.VolumeOperation[] }>(
  list: List,
  scope: Scope,
): List {
  const own = list.operations.filter((each) => scope.owns(each.volume));
  return { ...list, operations: own.map((each) => ({ ...each, workload: "" })) };
}

/**
 * Returns the rule for a field `volume` with the name or id of a volume in the scope. The error does not reveal
 * which name another scope's id has.
 */
export function ownVolumeOrId(
  volumeRecords: Pick<VolumeRecords, "get">,
): (request: { volume: string }, scope: Scope) => void {
  return ({ volume }, scope) => {
    const name = volumeRecords.get(volume)?.name;
    if (name === undefined) return requireOwn(volume, scope);
    if (!scope.owns(name)) {
      throw denied("use volume", volume, "it must belong to an application in the scope");
    }
    requireOwn(name, scope);
  };
}

/** Rule for the optional name of the volume that a restore creates. */
export function ownNewName({ newName }: { newName: string }, scope: Scope): void {
  if (newName !== "") requireOwn(newName, scope);
}

function ownVolume({ name }: { name: string }, scope: Scope): void {
  requireOwn(name, scope);
}

function requireOwn(name: string, scope: Scope): void {
  if (!scope.owns(name)) {
    throw denied(
      "use volume",
      name,
      `it must belong to an application in the scope, as ${exampleName(scope)}_data does`,
    );
  }
  scope.requireResource("volume", name);
}
