/**
 * Aliases of the volumes that a service's image declares. Their stored names are hashes (`slot-…`), so the CLI shows and accepts
 * `APP/SERVICE.N:/PATH` instead, with `@YYYYMMDD-HHMMSS` for older data that was set aside.
 * The stored names cannot change: they are directories, and parts of records and backups that older versions read too.
 */

import { parseServiceName } from "./replica_name.ts";
import { isOfSlot, slotId, slotPrefix, slotVolumeName } from "../../runtime/volumes/names.ts";

export { slotId, slotVolumeName };

/** The path has only characters that need no quotes in a shell, and that do not separate the parts of `--volume` or `--mount`. */
const ALIAS = /^([^:]+):(\/[\w./-]+)(?:@((?:diverged-)?\d{8}-\d{6}[\w-]*))?$/;

/** Returns the stored name of the volume with this alias. Returns any other text unchanged. */
export function storedVolumeName(text: string): string {
  const [, replica = "", path, suffix] = ALIAS.exec(text) ?? [];
  const service = parseServiceName(replica);
  if (service?.slot === undefined) return text;
  const name = slotVolumeName(slotId({ ...service, slot: service.slot }), path);
  return suffix === undefined ? name : `${name}-${suffix}`;
}

/** Reports whether a volume is one that the image of a slot's replica declares. */
export function isVolumeOfSlot(name: string, slotId: string): boolean {
  return isOfSlot(name) && name.startsWith(slotPrefix(slotId));
}

/** Returns `APP:PATH`, by which commands know the data of a converted path in any folder. */
export function pathAlias({ volume, path }: { volume: string; path: string }): string {
  return `${volume.split(".")[0]}:${path}`;
}
