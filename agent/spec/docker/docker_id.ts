import { slotId } from "../../../runtime/volumes/generated_names.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";

/** Derives an id in Docker's format from a stable name. */
export function dockerId(name: string): string {
  return sha256Hex(name);
}

/** Returns the id with which the emulated Docker socket lists a replica number of a service. */
export function replicaDockerId(
  { application, service, slot }: { application: string; service: string; slot: number },
): string {
  return dockerId(slotId({ application, service, slot }));
}
