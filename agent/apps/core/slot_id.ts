import { createHash } from "node:crypto";

/**
 * Returns the id of a replica's slot (its position within the service), 24 hexadecimal digits. A replacement gets the same slot as
 * the replica that it replaces, and thus the same anonymous volumes (those that the image declares). With fewer digits, one
 * could search for the name of a service that gets the volumes of another application.
 */
export function slotId(
  { application, service, slot }: { application: string; service: string; slot: number },
): string {
  const text = `hypercore slot\n${application}\n${service}\n${slot}`;
  return createHash("sha256").update(text).digest("hex").slice(0, 24);
}
