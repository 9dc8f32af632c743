import { createHash } from "node:crypto";
import { slotId } from "../../../runtime/volumes/generated_names.ts";

/** Derives an id in Docker's format from a stable name. */
export function dockerId(name: string): string {
  return createHash("sha256").update(name).digest("hex");
}

/** Returns the id with which the emulated Docker socket lists a replica number of a service. */
export function replicaDockerId(
  { application, service, slot }: { application: string; service: string; slot: number },
): string {
  return dockerId(slotId({ application, service, slot }));
}
