import type { RecreateVolumeRequest } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { isVolumeName } from "../../../runtime/volumes/names.ts";
import { loweringRefusal, PLAIN, settingsOf, wantsImage } from "../volumes/core/mirroring.ts";
import { hasDefaultMinimum } from "../volumes/core/spare.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Registers } from "../volumes/registers.ts";
import type { RestoreMessages } from "./in_place_restores.ts";
import type { OffsiteBackups, Restorer } from "./restorer.ts";

/** A deleted volume, and the backup from which to recreate it. */
export type Recreation = Omit<RecreateVolumeRequest, "$typeName">;

export interface RecreationOptions {
  registers: Pick<Registers, "records" | "read">;
  volumes: Pick<NodeVolumes, "create" | "restores" | "copies">;
  restorer: Pick<Restorer, "open">;
  offsite: Pick<OffsiteBackups, "openBackup">;
  signal: AbortSignal;
}

/**
 * Recreates a deleted volume on this node from one of its backups. Returns messages if the volume cannot be
 * read or lacks copies. Throws `not-found` if the backup is gone, and `precondition` if the name is taken.
 */
export async function recreateVolume(
  { id, name, atMs, isOffsite, acceptsLowerMinimum }: Recreation,
  { registers, volumes, restorer, offsite, signal }: RecreationOptions,
): Promise<RestoreMessages> {
  if (!isVolumeName(name)) {
    throw cannot(`restore volume "${name.slice(0, 128)}"`, "invalid", "the name is malformed");
  }
  const choice = { atMs: Number(atMs), isExact: true, signal };
  const backup =
    await (isOffsite ? offsite.openBackup({ id, name }, choice) : restorer.open({ id, name }, choice));
  const known = registers.records.get(id);
  // Choose between the deleted volume's own mirror settings and those of the newest volume with the same
  // name, and take the ones with more copies. The user may have raised the number of copies since, and the
  // next deployment derives that number from the application's volumes.
  const wantedOf = (settings?: { wanted: number }) => settings?.wanted ?? 1;
  const own = known === undefined ? backup.mirroring : known.mirroring;
  const latest = registers.records.registers(name).sort((a, b) => a.createdAtMs - b.createdAtMs).at(-1)
    ?.mirroring;
  const settings = wantedOf(latest) > wantedOf(own) ? latest : own;
  const { mirrors } = volumes.copies;
  const needsConsent = !acceptsLowerMinimum && hasDefaultMinimum(settings) && (settings!.minCopies ?? 0) > 1;
  if (needsConsent && await mirrors?.lacksRoomForSpare(backup.content.sizeBytes ?? 0)) {
    throw loweringRefusal(name, "fewer than three nodes have room for its data");
  }
  if (known !== undefined && settings === own) {
    // Reuse the volume's id, so that it keeps its backups and its mirror settings.
    await volumes.restores.revive({ ...backup, register: (await registers.read(known)).value });
  } else {
    // Create the volume with a new id. The old id cannot be reused, because the mirror settings have changed,
    // or because the cluster no longer has a record of the volume, which exists only in offsite backups.
    const mirroring = settings && { ...PLAIN, ...settingsOf(settings) };
    await volumes.create(name, backup.content, { isImage: wantsImage(mirroring), mirroring });
  }
  const lowered = await mirrors?.fitMinCopies(acceptsLowerMinimum ? [[name]] : [], { keepsExplicit: true }) ??
    [];
  const problems = await volumes.restores.awaitReadable([name], signal);
  return { problems, warnings: [...lowered, ...await mirrors?.awaitCopies([name], signal) ?? []] };
}
