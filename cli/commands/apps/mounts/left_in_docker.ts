/**
 * A migration copies only the volumes that its services mount, so the volumes of inactive profiles stay in
 * Docker. This module keeps a later `up` on another machine from starting a service without that data.
 */

import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { shellWord } from "../../../../runtime/lib/text.ts";
import { UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";

/**
 * Throws {@linkcode UsageError} if the deployment would create an empty volume whose data a migration has left
 * in Docker. `hasAskedDocker` says that this machine's Docker was already searched for such data.
 */
export async function rejectVolumesLeftInDocker(
  { project, known, options, action, api }: Deployment,
  { hasAskedDocker }: { hasAskedDocker: boolean },
): Promise<void> {
  const migration = known.folders?.dockerMigration;
  if (migration === undefined || migration.isPurged || options.fromDocker !== undefined) return;
  if (hasAskedDocker && migration.nodeId === known.nodeId) return;
  const mounted = project.application.services.flatMap(({ template }) => requestedVolumes(template!));
  const left = Object.entries(migration.leftVolumes).filter(([name]) => mounted.includes(name));
  if (left.length === 0) return;
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const missing = left.filter(([name]) => !volumes.some((each) => each.name === name && each.node !== ""));
  if (missing.length === 0) return;
  const names = missing.map(([name]) => name).join(", ");
  const command = printable(importCommand(missing.map(([volume, path]) => ({ volume, path }))), Infinity);
  throw new UsageError(
    `${action}: Docker on ${migration.node} has data for ${names}, which would start empty in the cluster. ` +
      `To migrate that data, run ${command} as root on ${migration.node}. To start without it, add --no-from-docker`,
  );
}

/** Returns a quoted shell command that copies each directory `path` into a new `volume` of the cluster. */
export function importCommand(copies: readonly { volume: string; path: string }[]): string {
  const commands = copies.map(({ volume, path }) =>
    `tar --numeric-owner -C ${shellWord(path)} -c . | hypercore volume import ${volume}`
  );
  return `"${commands.join("; ")}"`;
}
