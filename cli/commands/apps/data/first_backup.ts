import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { apiError } from "../../../client/mod.ts";
import { CommandError } from "../../../exit.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { Planned } from "../plan/planned.ts";
import { hasOnlyBackups, protectionOf } from "../deployment/protection.ts";

const ONLY_OFFSITE =
  "this data has no backup yet, because a single machine has only offsite backups; the next scheduled offsite backup will include it, " +
  'and "hypercore backup offsite backup" starts one now';

/**
 * Backs up a deployed application, unless a restore point already contains these volumes. This way, a
 * deployment that is retried after a failure also ends only once its data is backed up. Throws {@linkcode
 * CommandError}.
 */
export async function takeFirstBackup(
  volumes: readonly string[],
  { project: { application: { name: application } }, notes, api }: Deployment,
): Promise<void> {
  const client = api.client(AppService);
  try {
    const { moments, unreachable, isOnlyOffsite } = await client.listBackups({ application });
    if (isOnlyOffsite) return await notes.print([{ kind: "warning", text: ONLY_OFFSITE }]);
    const exists = moments.some((restorePoint) =>
      !restorePoint.isLost && volumes.every((name) => restorePoint.volumes.includes(name))
    );
    // Make a first backup unless one exists. Skip it if a node is unreachable, because that node may have a
    // backup, and deploying must still work while it is down.
    if (!exists && unreachable.length === 0) {
      await client.backup({ application, acceptsUnprotectedPaths: true }, { timeoutMs: 0 });
    }
  } catch (error) {
    const { message } = apiError(`Cannot back up "${application}"`, api, error);
    throw new CommandError(`"${application}" is deployed, but its data has no backup yet. ${message}`);
  }
}

/**
 * Returns the volumes that were seeded with data from this machine and are protected only by backups, without
 * mirrors.
 */
export async function volumesToBackUp(planned: Planned): Promise<string[]> {
  const { project: { application }, known, managedPlan, migration } = planned;
  const managed = [...known.folders?.volumes ?? [], ...managedPlan.folders].flatMap(({ volume }) =>
    application.services.filter(({ name }) =>
      planned.services.length === 0 || planned.services.includes(name)
    )
      .filter(({ template, isDisabled }) => !isDisabled && requestedVolumes(template).includes(volume))
      .map((service) => ({ service, volume }))
  );
  const all = [...managed, ...migration?.volumes ?? []];
  if (all.length === 0) return [];
  const wanted = await protectionOf(application, planned);
  return [
    ...new Set(all.filter(({ service }) => hasOnlyBackups(service, wanted)).map(({ volume }) => volume)),
  ];
}
