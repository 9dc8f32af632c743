/**
 * External volumes that are NFS or CIFS shares. The Compose file does not define them, so the first deployment
 * reads their definitions from Docker, and the cluster stores these for later deployments.
 */

import { create } from "@bufbuild/protobuf";
import { ExternalShareSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { Contents } from "../../../compose/contents.ts";
import {
  convertToShare,
  defineShare,
  type DriverOptions,
  WITHOUT_USER_NAMESPACE,
} from "../../../compose/service/shares.ts";
import { CommandError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import type { Deployment } from "../deployment/deployment.ts";

/**
 * Looks up the named volumes in this machine's Docker, and returns those that are network shares, with their
 * driver options.
 */
export type DockerShares = (
  names: readonly string[],
  io: Io,
) => Promise<{ name: string; options: DriverOptions }[]>;

/**
 * The parts of a deployment that are needed to find which of its external volumes are network shares.
 * `dockerShares` is absent on a machine without Docker.
 */
type Command = Pick<Deployment, "project" | "known" | "action" | "api" | "io"> & {
  dockerShares?: DockerShares;
};

/**
 * Changes a project so that its services mount the network share directly wherever an external volume is such
 * a share. Throws `CommandError` if `shared_folders` lists an external volume that is not a share.
 */
export async function mountExternalShares(command: Command): Promise<void> {
  const { project, project: { application: { services } }, action } = command;
  const shares = await findShares(command);
  for (const service of [...services, ...project.unscaled ?? []]) {
    const template = service.template;
    for (const mount of template.mounts) {
      if (mount.type !== "volume" || !service.externalVolumes.includes(mount.source)) continue;
      const share = shares.find(({ volume }) => volume === mount.source);
      if (share === undefined && mount.pinned === false) {
        throw new CommandError(
          `${action}: shared_folders lists "${mount.source}", which is no NFS or CIFS share`,
        );
      }
      if (share === undefined) continue;
      convertToShare(mount, { share, template });
      mount.externalShare = share;
      const text = `${service.name} mounts the external volume ${share.volume}; ${WITHOUT_USER_NAMESPACE}`;
      project.notes = [...project.notes.filter((note) => note.text !== text), { kind: "exposure", text }];
      const joining = services.filter((other) => other.template.networkMode === `service:${service.name}`);
      for (const other of joining) other.template.userns = "host";
    }
    service.externalVolumes = service.externalVolumes.filter((name) =>
      !shares.some(({ volume }) => volume === name)
    );
  }
}

/**
 * Returns the definitions of the network shares that the project uses as external volumes. Uses the
 * definitions that the cluster has stored, and asks Docker about volumes that the cluster does not know.
 */
async function findShares({ project: { application }, known, action, api, io, dockerShares }: Command) {
  const stored = known.folders?.claims?.externalShares ?? [];
  const names = application.services.flatMap(({ externalVolumes }) => externalVolumes)
    .filter((name) => !stored.some(({ volume }) => volume === name));
  if (names.length === 0) return stored;
  const inDocker = await dockerShares?.([...new Set(names)], io) ?? [];
  if (inDocker.length === 0) return stored;
  // List the cluster's volumes. If one has the same name as a network share that is defined in Docker, the
  // cluster's volume is used, because it may have newer data than the share.
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const contents = new Contents(application.name, application.contents);
  const added = inDocker.filter(({ name }) => !volumes.some((volume) => volume.name === name))
    .map(({ name, options }) =>
      create(ExternalShareSchema, { ...defineShare(options, contents), volume: name })
    );
  application.contents = contents.all;
  return [...stored, ...added];
}
