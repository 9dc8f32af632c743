import type { RecreateVolumeRequest } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { isVolumeName } from "../../../runtime/volumes/names.ts";
import { PLAIN, wantsImage } from "../volumes/core/mirroring.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Registers } from "../volumes/registers.ts";
import type { OffsiteBackups, Restorer } from "./restorer.ts";

/** A deleted volume, and the backup that it gets. */
export type Recreation = Omit<RecreateVolumeRequest, "$typeName">;

export interface RecreationOptions {
  registers: Pick<Registers, "records" | "read">;
  volumes: Pick<NodeVolumes, "create" | "restores" | "copies">;
  restorer: Pick<Restorer, "open">;
  offsite: Pick<OffsiteBackups, "openBackup">;
  signal: AbortSignal;
}

/**
 * Creates a deleted volume again on this node, from one of its backups. Returns why the volume cannot be read, or lacks copies. Throws
 * `not-found` if the backup is gone, and `precondition` if the name is taken.
 */
export async function recreateVolume(
  { id, name, atMs, isOffsite }: Recreation,
  { registers, volumes, restorer, offsite, signal }: RecreationOptions,
): Promise<string[]> {
  if (!isVolumeName(name)) {
    throw new RuntimeError("invalid", `Cannot restore volume "${name.slice(0, 128)}": the name is malformed`);
  }
  const choice = { atMs: Number(atMs), isExact: true, signal };
  const backup =
    await (isOffsite ? offsite.openBackup({ id, name }, choice) : restorer.open({ id, name }, choice));
  const known = registers.records.get(id);
  if (known !== undefined) {
    // With its id, the volume keeps its backups and its mirror settings.
    await volumes.restores.revive({ ...backup, register: (await registers.read(known)).value });
  } else {
    // The cluster forgets a deleted volume that has only offsite backups.
    const mirroring = backup.mirroring && { ...PLAIN, ...backup.mirroring };
    await volumes.create(name, backup.content, { isImage: wantsImage(mirroring), mirroring });
  }
  return [
    ...await volumes.restores.awaitReadable([name], signal),
    ...await volumes.copies.mirrors?.awaitCopies([name], signal) ?? [],
  ];
}
