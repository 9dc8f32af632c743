import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { BackupRecords } from "./backup_records.ts";

/** A volume to which backups belong. */
export interface BackedUpVolume {
  id: string;
  name: string;
}

/**
 * Finds the volume whose backups an operator means by a name or an id. A name means the existing volume that has it, or else a
 * removed one. Throws `not-found` if that has no backups, and `precondition` if several volumes fit. `action` is the start of the
 * error's message after "Cannot".
 */
export function findBackedUp(
  nameOrId: string,
  { volumeRecords, backupRecords, action }: {
    volumeRecords: Pick<VolumeRecords, "get" | "registers">;
    backupRecords: Pick<BackupRecords, "hasKey">;
    action: string;
  },
): BackedUpVolume {
  const refuse = (code: "not-found" | "precondition", reason: string) =>
    new RuntimeError(code, `Cannot ${action} volume "${nameOrId.slice(0, 128)}": ${reason}`);
  const named = volumeRecords.registers(nameOrId);
  if (named.length === 0 && backupRecords.hasKey(nameOrId)) {
    return { id: nameOrId, name: volumeRecords.get(nameOrId)?.name ?? nameOrId };
  }
  const backedUp = named.filter(({ id }) => backupRecords.hasKey(id));
  const exists = named.some(({ holder }) => holder !== "");
  const meant = backedUp.filter(({ holder }) => !exists || holder !== "");
  if (meant.length === 1) return meant[0];
  const ids = backedUp.map(({ id }) => id).join(" or ");
  if (meant.length > 1) {
    throw refuse("precondition", `several volumes have had this name; give the id ${ids}`);
  }
  const hint = ids === "" ? "" : `; for those of a removed volume with this name, give its id ${ids}`;
  throw refuse("not-found", `it has no backups${hint}`);
}
