import type { InventoryVolume } from "../../../proto/gen/hypercore/v1/inventory_pb.ts";

/** Reports whether `remove --purge` may delete a volume with its backups: the application owns it, and nobody else uses it. */
export function isPurgeable({ isOwned, otherUsers }: InventoryVolume): boolean {
  return isOwned && otherUsers.length === 0;
}
