import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { ClusterConfig } from "../config.ts";
import { isUnimplemented } from "../peer/errors.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import type { RecordSync } from "../records/record_sync.ts";
import type { VolumeCluster } from "../workloads/node_volumes.ts";
import type { VolumeRecords } from "../workloads/volume_records.ts";

/** Maximum number of members to query for an existing volume before a new one with the same name is created. */
const MAX_ASKED = 9;
/** Timeout of a member's response, milliseconds. */
const ANSWER_MS = 2_000;

/** Dependencies of {@linkcode NewVolumes}. */
export interface NewVolumesParts {
  nodeId: string;
  config: Pick<ClusterConfig, "quorum">;
  core: Pick<ClusterCore, "arbiters" | "hasMajority" | "headcount" | "nodes">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "isBehind">;
  volumeRecords: VolumeRecords;
}

/**
 * Decides whether this node may create a volume. This requires a quorum, because the other side of a partition could have a volume
 * with the same name. If `quorum` is "any", no quorum is required.
 */
export class NewVolumes implements VolumeCluster {
  readonly records: VolumeRecords;
  readonly #parts: NewVolumesParts;

  constructor(parts: NewVolumesParts) {
    this.#parts = parts;
    this.records = parts.volumeRecords;
  }

  isLive(nodeId: string): boolean {
    return this.#parts.core.nodes().some(({ id, life }) => id === nodeId && life === "live");
  }

  uncertainty(): string | undefined {
    const { config, core, recordSync } = this.#parts;
    if (recordSync.isBehind) return "this node has not received the cluster's records yet";
    if (config.quorum === "any" || core.hasMajority) return undefined;
    const { alive, known } = core.headcount;
    return `only ${alive} of ${known} members can be reached`;
  }

  /**
   * Asks other members whether they have a volume with this name. Returns the reason if the volume must not be created: a member
   * has it, or too few members respond. The volume records alone are not sufficient: a new record may still be in transit, and
   * partitions are detected only after seconds.
   */
  async objection(name: string): Promise<string | undefined> {
    const { nodeId, config, core, network } = this.#parts;
    const asked = core.arbiters(`volume/${name}`, MAX_ASKED);
    const answers = await Promise.all(asked.map(async (id) => {
      if (id === nodeId) return [];
      try {
        const client = network.client(VolumeService, id);
        return (await client.list({ name }, { timeoutMs: ANSWER_MS })).volumes;
      } catch (error) {
        // An earlier version of the agent has no volumes.
        return isUnimplemented(error) ? [] : undefined;
      }
    }));
    const holder = answers.flatMap((volumes) => volumes ?? []).at(0);
    if (holder !== undefined) return `its data is on "${holder.node}"`;
    const answered = answers.filter((volumes) => volumes !== undefined).length;
    if (config.quorum === "any" || answered * 2 > asked.length) return undefined;
    return `it may exist on another node: only ${answered} of ${asked.length} members answer`;
  }
}
