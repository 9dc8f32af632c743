/**
 * Adapts the default minimums of volumes after an operator has excluded nodes with `node lost` or `node revoke`.
 * A node that has a volume's data decides, because only such a node knows how much room a copy needs.
 *
 * @module
 */
import { LossPeerService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { copiesOf, loweredSince, minCopiesOf, mirrorsInSync } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import { COPIES_WITH_SPARE, hasDefaultMinimum } from "../../storage/volumes/core/spare.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { Registers } from "../../storage/volumes/registers.ts";

/** How long to wait for a node's decision, in milliseconds. Other nodes may delete unused images meanwhile. */
const DECISION_MS = 120_000;

export interface DefaultMinimumsOptions {
  nodeId: string;
  core: Pick<ClusterCore, "nodes">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  registers: Pick<Registers, "records">;
  volumes: Pick<NodeVolumes, "copies">;
  log: Log;
}

/** Lowers the default minimums that the remaining nodes cannot keep. No method throws because a node fails. */
export class DefaultMinimums {
  readonly #options: DefaultMinimumsOptions;

  constructor(options: DefaultMinimumsOptions) {
    this.#options = options;
  }

  /** Runs `revoke`, and then adapts all volumes. Adds a warning for each lowered minimum to the result. */
  async around<T extends { nodeId: string }>(revoke: () => Promise<T>): Promise<T & { warnings: string[] }> {
    const { records } = this.#options.registers;
    const before = records.registers();
    const revoked = await revoke();
    await this.fit(before.map(({ id }) => [id]), { goneIds: [revoked.nodeId] });
    return { ...revoked, warnings: loweredSince(before, records) };
  }

  /**
   * Adapts those volumes that have fewer than three copies without the nodes `goneIds`. Each of the `groups` has
   * the ids of volumes that must fit on the same nodes.
   */
  async fit(
    groups: readonly string[][],
    { goneIds, signal }: { goneIds: readonly string[]; signal?: AbortSignal },
  ): Promise<void> {
    const { core, registers: { records } } = this.#options;
    const isLeft = (nodeId: string) => !goneIds.includes(nodeId);
    const liveIds = new Set(core.nodes().flatMap(({ id, life }) => life === "live" && isLeft(id) ? id : []));
    const isShort = (value: Register) =>
      hasDefaultMinimum(value.mirroring) && minCopiesOf(value) > 1 &&
      copiesOf(value).filter(({ nodeId }) => isLeft(nodeId)).length < COPIES_WITH_SPARE;
    const byNode = Map.groupBy(groups, (ids) => {
      const value = ids.flatMap((id) => records.get(id) ?? []).find(isShort);
      return value && [value.holder, ...mirrorsInSync(value).map(({ nodeId }) => nodeId)]
        .find((id) => liveIds.has(id));
    });
    await Promise.all(Array.from(byNode, ([nodeId, some]) => nodeId && this.#ask(nodeId, some, signal)));
  }

  async #ask(nodeId: string, groups: string[][], signal?: AbortSignal): Promise<void> {
    const { nodeId: selfId, network, recordSync, volumes, log } = this.#options;
    try {
      if (nodeId === selfId) return await volumes.copies.mirrors?.fitDefaults(groups);
      await network.client(LossPeerService, nodeId)
        .fitDefaults({ groups: groups.map((ids) => ({ ids })) }, { signal, timeoutMs: DECISION_MS });
      await recordSync.catchUpAll(nodeId);
    } catch (error) {
      signal?.throwIfAborted();
      log.warn("cannot adapt the minimums of a node's volumes", { node: nodeId, reason: reasonOf(error) });
    }
  }
}
