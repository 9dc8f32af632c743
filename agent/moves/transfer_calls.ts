import { TransferService } from "../../proto/gen/hypercore/v1/transfer_pb.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { signCommand } from "../beacon/signed_command.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import type { TransferPeers } from "../workloads/context.ts";

/**
 * Timeout of a `Give` call, milliseconds. The call transfers the ownership of a moved workload to this node. Two attempts must fit
 * into the lease that keeps the workload stopped on the source node.
 */
const ANSWER_MS = 5_000;

/** Dependencies of {@linkcode TransferCalls}. */
export interface TransferCallsOptions {
  core: Pick<ClusterCore, "nodes">;
  network: Pick<PeerNetwork, "client">;
  identity: Pick<NodeIdentity, "nodeId" | "sign">;
}

/** Implements {@linkcode TransferPeers} with calls to nodes. */
export class TransferCalls implements TransferPeers {
  readonly #options: TransferCallsOptions;

  constructor(options: TransferCallsOptions) {
    this.#options = options;
  }

  async isGiven(nodeId: string, { id, generation }: { id: string; generation: number }): Promise<boolean> {
    const { network, identity } = this.#options;
    const headers = signCommand(
      identity,
      { call: "TransferService/Give", id, generation, to: nodeId },
      Date.now(),
    );
    const request = { id, generation: BigInt(generation) };
    return (await network.client(TransferService, nodeId).give(request, { headers, timeoutMs: ANSWER_MS }))
      .given;
  }

  async accept(nodeId: string, volumes: readonly string[]): Promise<string[]> {
    const { core, network } = this.#options;
    if (!core.nodes().some(({ id }) => id === nodeId)) return [];
    return (await network.client(TransferService, nodeId).accept({ names: [...volumes] })).names;
  }
}
