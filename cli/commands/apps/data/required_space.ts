import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Api } from "../../../client/mod.ts";

/** A volume that a deployment is about to seed. Without `copies`, the cluster's default applies. */
export interface NewVolume {
  sizeBytes: number;
  copies?: number;
  minCopies?: number;
  /** Names of the other volumes of its group. */
  joins?: string[];
  /**
   * Whether the volume's node copies the data straight from one of its own directories, so that the client
   * need not upload it; see `PlannedVolume.is_direct`.
   */
  isDirect?: boolean;
}

/** Checks that the nodes have enough disk space for all the new volumes of one deployment together. */
export class RequiredSpace {
  readonly #volumes = new Map<string, NewVolume[]>();

  constructor(private readonly api: Api) {}

  /**
   * Adds `volumes` to the new volumes that are planned for `node`. Throws the agent's error if that node, or
   * the nodes for the mirrors, lack the space for all volumes added so far.
   */
  async require(
    node: string,
    { volumes: added, signal }: { volumes: readonly NewVolume[]; signal: AbortSignal },
  ): Promise<void> {
    const all = [...this.#volumes.get(node) ?? [], ...added];
    this.#volumes.set(node, all);
    const volumes = all.map((each) => ({ ...each, sizeBytes: BigInt(each.sizeBytes) }));
    await this.api.client(VolumeService).checkRoom({ node, volumes }, { signal, timeoutMs: 0 });
  }
}
