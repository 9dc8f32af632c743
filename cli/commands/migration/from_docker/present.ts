/**
 * Checks which parts of an application already exist in the cluster, before the application is migrated from
 * Docker.
 */

import { replicaCount } from "../../../../agent/apps/core/releases.ts";
import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { slotId, slotOfVolume } from "../../../../runtime/volumes/generated_names.ts";
import { type Application, AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Volume, VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Api } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { normalizedName } from "../../../compose/project_name.ts";
import { actionError } from "../../../exit.ts";
import { isIncomplete } from "../../apps/mounts/copy_record.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import type { VolumeSelection } from "../../apps/deployment/changes.ts";
import { hasDockerBlock } from "../../apps/docker_engine/docker_block.ts";

/**
 * Returns the existing cluster volumes that an application would mount. API errors are passed on unchanged.
 */
export function presentVolumes(
  application: Pick<Application, "name" | "services">,
  api: Api,
): Promise<Volume[]> {
  return selectedVolumes(mountedVolumes(application), api);
}

/**
 * Returns the volumes that an application mounts. If `nodeId` is given, selects that node's slot for each
 * global service.
 */
export function mountedVolumes(
  { name: application, services }: Pick<Application, "name" | "services">,
  nodeId?: string,
): VolumeSelection {
  const names = services.flatMap(({ template }) => requestedVolumes(template));
  const slots = services.flatMap((service) =>
    Array.from(
      { length: replicaCount(service) || 1 },
      (_, at) =>
        slotId({ application, service: service.name, slot: service.isGlobal && nodeId ? nodeId : at + 1 }),
    )
  );
  return { names, slots };
}

/** Returns the selected volumes that exist in the cluster. API errors are passed on unchanged. */
export async function selectedVolumes({ names, slots }: VolumeSelection, api: Api): Promise<Volume[]> {
  const { volumes } = await api.client(VolumeService).list({});
  // A deleted volume whose backups remain is listed without a node.
  return volumes.filter(({ name, node }) =>
    node !== "" && (names.includes(name) || slots.some((slot) => slot === slotOfVolume(name)))
  );
}

/**
 * Reports whether an earlier command has completed this migration, including the projects of `--with`, and Docker is still blocked.
 * The cluster then has the newest data.
 */
export async function isMigrated({ project, options, api, action, io }: Deployment): Promise<boolean> {
  for (const application of [project.application.name, ...(options.with ?? []).map(normalizedName)]) {
    const { isDeployed, folders } = await api.client(AppService).getFolders({ application })
      .catch(api.failure(action));
    if (!isDeployed || !folders?.isFromDocker || !await hasDockerBlock(application, io)) return false;
  }
  return true;
}

/**
 * Throws {@linkcode CommandError} if the cluster already has the application or any of its own volumes,
 * because their data may be newer than Docker's. Returns the names of the application's external volumes that
 * exist, which other applications may share.
 */
export async function refuseIfPresent(
  { project: { application }, api, action, known }: Deployment,
): Promise<string[]> {
  const { name, services } = application;
  if (await findApplication(api, name) !== undefined) {
    throw actionError(
      action,
      `it is already deployed in the cluster, and its data may be newer than Docker's; deploy without --from-docker, ` +
        `or first delete it and that data with "${commandLine`hypercore down ${name} --volumes`}"`,
    );
  }
  const present = (await presentVolumes(application, api).catch(api.failure(action))).map(({ name }) => name)
    .filter((name) => !isIncomplete(name, { known }));
  const own = present.filter((volume) =>
    !services.some(({ externalVolumes }) => externalVolumes.includes(volume))
  );
  if (own.length === 0) return present;
  throw actionError(
    action,
    `the cluster has ${own.length > 1 ? "its volumes" : "its volume"} ${
      own.join(", ")
    } already, whose data may be ` +
      'newer than Docker\'s; deploy without --from-docker, or first delete that data with "hypercore volume remove"',
  );
}
