import type { RestoreAbandonedRequest } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { Restorer } from "../backups/restorer.ts";
import type { Offsite } from "../offsite/offsite.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import { noMajority, type Registers } from "../volumes/registers.ts";
import type { Restore } from "../volumes/restores.ts";

/** Dependencies of {@linkcode restoreAbandoned}. */
export interface AbandonedVolumesParts {
  nodeId: string;
  registers: Pick<Registers, "records" | "read">;
  restorer: Pick<Restorer, "open">;
  offsite: Pick<Offsite, "openBackup">;
  volumes: Pick<NodeVolumes, "restores">;
}

/**
 * Restores volumes of a lost node on this one.
 * Resolves once they can be mounted. Throws `precondition` for a volume of which a copy still counts.
 */
export async function restoreAbandoned(
  { nodeId, registers, restorer, offsite, volumes }: AbandonedVolumesParts,
  { atMs: times, offsiteIds }: Pick<RestoreAbandonedRequest, "atMs" | "offsiteIds">,
  signal: AbortSignal,
): Promise<void> {
  const planned: Restore[] = [];
  for (const [id, atMs] of Object.entries(times)) {
    const known = registers.records.get(id);
    if (known === undefined) {
      throw new RuntimeError(
        "not-found",
        `Cannot restore volume "${id.slice(0, 40)}": this node lacks its record`,
      );
    }
    const { value: register, isCurrent } = await registers.read(known);
    if (!isCurrent) throw noMajority(register);
    if (register.holder === nodeId && register.copyId !== "") continue;
    if (register.holder === "" || register.copyId !== "") {
      throw new RuntimeError(
        "precondition",
        `Cannot restore volume "${register.name}": it has changed meanwhile`,
      );
    }
    const choice = { atMs: Number(atMs), signal };
    const backup = offsiteIds.includes(id)
      ? offsite.openBackup(register, choice)
      : restorer.open(register, { ...choice, isExact: true });
    planned.push({ register, ...await backup });
  }
  if (planned.length > 0) await volumes.restores.failOver(planned, () => {});
}
