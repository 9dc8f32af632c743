import { TransferService } from "../../../proto/gen/hypercore/v1/transfer_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { isAnonymous } from "../../../runtime/volumes/generated_names.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import { BEING_SENT } from "../../storage/volumes/volume_copies.ts";
import { describeVolumes, type TransferServiceOptions } from "./transfer_service.ts";

export interface SendOptions extends OnBehalf, Pick<TransferServiceOptions, "manager" | "volumes"> {
  network: Pick<PeerNetwork, "client">;
  /** Id of the node that receives the volumes. */
  to: string;
  signal: AbortSignal;
}

/**
 * Moves unused volumes of this node to another node, with the same steps as a workload's move. The volumes
 * keep their ids, and thus their backups. All plain volumes change their primary in one step, and all
 * mirrored volumes in another. Throws if a volume was not moved. Safe to retry.
 */
export async function sendUnused(names: readonly string[], options: SendOptions): Promise<void> {
  const { manager, volumes: { copies, handover }, network, to, signal, by } = options;
  // First make sure that this node owns the volumes. An earlier, interrupted transfer may already have
  // released them to the receiving node, in which case `takesBack` reclaims them.
  for (const name of names) if (!isAnonymous(name)) await copies.require(name, { signal, takesBack: true });
  const described = await describeVolumes(names, options);
  const used = names.find((name) => manager.usersOf(name).length > 0 || copies.reserved.has(name));
  if (used !== undefined) throw refusal(used, "it is in use");
  for (const name of names) copies.reserved.set(name, BEING_SENT);
  try {
    using _sealed = await copies.managedDirectories?.sealPlain(names);
    const receiver = network.client(TransferService, to);
    for (const [isMirrored, volumes] of Map.groupBy(described, ({ isMirrored }) => isMirrored)) {
      await receiver.take({ volumes }, { signal, timeoutMs: 0, headers: onBehalfOf(by) });
      if (isMirrored) continue;
      const sent = volumes.map(({ name }) => name);
      await handover.release(sent);
      const { names: accepted } = await receiver.accept({ names: sent });
      for (const name of sent) {
        if (!accepted.includes(name)) throw refusal(name, "it has changed meanwhile");
        await handover.discard(name);
      }
    }
  } finally {
    for (const name of names) {
      copies.reserved.delete(name);
      copies.settleSoon(name);
    }
  }
}

/**
 * Completes the moves of volumes from the node `from` that were interrupted when this agent exited. Applies
 * only to volumes whose replicated state already names this node as the primary.
 */
export async function acceptDecided({ store, copies, handover }: NodeVolumes, from: string): Promise<void> {
  for (const volume of await store.list()) {
    if (volume.takenFrom === from && copies.stateOf(volume) === "current") {
      await handover.accept([volume.name], from);
    }
  }
}

function refusal(name: string, reason: string): RuntimeError {
  return cannot(`move volume "${name}"`, "precondition", reason);
}
