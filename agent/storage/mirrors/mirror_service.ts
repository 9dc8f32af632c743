import type { ServiceImpl } from "@connectrpc/connect";
import { MirrorService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { forwarded } from "../../rpc/principal.ts";
import { checkCopies, checkVolumeSize } from "../../spec/mounts.ts";
import { volumeOptionsOf } from "../../spec/volume_options.ts";
import { type MirrorContext, refusal } from "./context.ts";
import type { HeldVolumes } from "./held_volumes.ts";
import type { SettingsManager } from "./settings.ts";

type Methods = ServiceImpl<typeof MirrorService>;

/**
 * Returns the service for calls from other nodes. It handles only the volumes for which this node is the
 * primary.
 */
export function localMirrors(settings: SettingsManager, held: HeldVolumes): Methods {
  return {
    async set(request, { signal }) {
      const options = volumeOptionsOf(request);
      checkVolumeSize(request.sizeBytes);
      const names = await settings.set(request.name, {
        options,
        sizeBytes: Number(request.sizeBytes),
        signal,
      });
      return { names, minCopies: options.minCopies };
    },
    compare: async ({ name }, { signal }) => ({
      differingBlocks: await held.require(name).repairs.compare(signal),
    }),
    getDefault: () => settings.defaultChoice,
    async setDefault({ copies, minCopies }) {
      checkCopies(copies || 1, minCopies);
      await settings.setDefault({ copies: copies || 1, minCopies });
      return settings.defaultChoice;
    },
  };
}

/** Returns the service for clients, which forwards each call about a volume to that volume's primary. */
export function clusterMirrors(
  local: Methods,
  { nodeId, registers, nodes, network }: MirrorContext & { network: Pick<PeerNetwork, "client"> },
): Methods {
  /** Returns the client for a volume's primary, or undefined if this node is the primary. */
  const primaryOf = (name: string, action: string) => {
    const [primary, other] = registers.records.holders(name);
    if (primary === undefined) {
      const reason = `no named volume has this name; see "hypercore volume list"`;
      throw refusal(name, { action, reason, code: "not-found" });
    }
    if (other !== undefined) {
      throw refusal(name, {
        action,
        reason:
          `${primary.nodeName} and ${other.nodeName} each have a volume with this name; delete the one whose data you do not need`,
      });
    }
    if (!nodes.isLive(primary.nodeId)) {
      throw refusal(name, { action, reason: `node "${primary.nodeName}" is unreachable` });
    }
    return primary.nodeId === nodeId ? undefined : network.client(MirrorService, primary.nodeId);
  };
  return {
    ...local,
    set: (request, call) =>
      primaryOf(request.name, "change")?.set(request, forwarded(call)) ?? local.set(request, call),
    compare: (request, call) =>
      primaryOf(request.name, "compare")?.compare(request, forwarded(call)) ?? local.compare(request, call),
  };
}
