/**
 * Deletes the volumes of services that have no replicas. When a whole application is removed, its controller
 * deletes the volumes instead.
 */

import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { isSlotVolumeOf, serviceVolumeName } from "../../../../runtime/volumes/generated_names.ts";
import { UsageError } from "../../../exit.ts";
import { formatLines } from "../../../output/mod.ts";
import { outlineOfFiles } from "../../../current_project/mod.ts";
import type { Targets } from "./targets.ts";

type Command = Pick<Targets, "api" | "options" | "io">;

/** A service of an application, together with the service's mounts. */
export interface MountingService {
  application: string;
  service: string;
  mounts: readonly Mount[];
}

/**
 * Deletes the volumes that `down --volumes` would have deleted, for a project that is already down. Skips the
 * volumes in `kept`.
 */
export async function deleteProjectVolumes(
  application: string,
  { kept = [], ...command }: Command & { kept?: readonly string[] },
): Promise<void> {
  const { options, io } = command;
  if (await outlineOfFiles(command) === undefined) {
    throw new UsageError(
      `Cannot delete the volumes of "${application}": it is not deployed; run this in its project directory, or use "hypercore volume remove"`,
    );
  }
  const { readProject } = await import("../project/read_project.ts");
  const { services } = (await readProject({ ...options, services: [] }, io)).application;
  const mounting = services.map(({ name, template }) => ({
    application,
    service: name,
    mounts: template.mounts,
  }));
  const external = services.flatMap(({ externalVolumes }) => externalVolumes);
  const named = mounting.flatMap(({ mounts }) => mounts).map(({ source }) => source)
    .filter((source) => source.startsWith(`${application}_`) && !external.includes(source));
  await deleteVolumes(
    (name) =>
      !kept.includes(name) && (named.includes(name) || mounting.some((each) => isAnonymousOf(each, name))),
    command,
  );
}

/**
 * Whether `volume` is an anonymous volume of the service, declared either by the Compose file or by the
 * image.
 */
export function isAnonymousOf(service: MountingService, volume: string): boolean {
  return isSlotVolumeOf(service, volume) ||
    service.mounts.some(({ source, target }) =>
      source === volume && source === serviceVolumeName(service, target)
    );
}

/** Deletes the existing volumes whose names satisfy `isWanted`. Throws `CommandError` if one is in use. */
export async function deleteVolumes(
  isWanted: (name: string) => boolean,
  { api, io }: Command,
): Promise<void> {
  const client = api.client(VolumeService);
  const { volumes } = await client.list({}).catch(api.failure("Cannot list the volumes to delete"));
  // A deleted volume whose backups remain is listed without a node.
  const existing = volumes.filter(({ node }) => node !== "");
  for (const name of new Set(existing.map(({ name }) => name).filter(isWanted))) {
    await client.remove({ name }, { timeoutMs: 0 }).catch(api.failure(`Cannot delete volume "${name}"`));
    await io.err(formatLines([`deleted volume ${name}`]));
  }
}
