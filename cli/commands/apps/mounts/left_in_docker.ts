/**
 * A migration copies only the volumes that its services mount, so the volumes of inactive profiles stay in
 * Docker. This module keeps a later `up` or `run` from starting a service without that data.
 */

import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { isOnNode } from "../../../client/on_node.ts";
import { UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";

/**
 * Throws {@linkcode UsageError} if one of the `services` would get an empty volume whose data a migration has
 * left in Docker. Relies on the cluster's record of the migration, because the Docker that this command can
 * reach may be on another machine.
 */
export async function rejectVolumesLeftInDocker(
  services: readonly Service[],
  { known, options, action, api, io }: Pick<Deployment, "known" | "options" | "action" | "api" | "io">,
): Promise<void> {
  const migration = known.folders?.dockerMigration;
  if (migration === undefined || migration.isPurged || options.fromDocker !== undefined) return;
  const mounted = services.flatMap(({ template }) => requestedVolumes(template));
  const left = Object.entries(migration.leftVolumes).filter(([name]) => mounted.includes(name));
  if (left.length === 0) return;
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const isOnDockerNode = migration.nodeId === known.nodeId && isOnNode({ options, io });
  const missing = left.filter(([name]) => !volumes.some((each) => each.name === name && each.node !== ""))
    .filter(([, path]) => !(isOnDockerNode && isDeleted(path)));
  if (missing.length === 0) return;
  const names = missing.map(([name]) => name).join(", ");
  const command = printable(importCommand(missing.map(([volume, path]) => ({ volume, path }))), Infinity);
  throw new UsageError(
    `${action}: Docker on ${migration.node} has data for ${names}, which would start empty in the cluster. ` +
      `To migrate that data, run ${command} as root on ${migration.node}. To start without it, run up with --no-from-docker`,
  );
}

/** Returns a quoted shell command that copies each directory `path` into a new `volume` of the cluster. */
export function importCommand(copies: readonly { volume: string; path: string }[]): string {
  const commands = copies.map(({ volume, path }) =>
    commandLine`tar --numeric-owner -C ${path} -c . | hypercore volume import ${volume}`
  );
  return `"${commands.join("; ")}"`;
}

/** Reports whether a path is known not to exist. Returns false if this user may not look. */
function isDeleted(path: string): boolean {
  try {
    Deno.statSync(path);
    return false;
  } catch (error) {
    return error instanceof Deno.errors.NotFound;
  }
}
