import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Api } from "../../../client/mod.ts";

/** A volume that a deployment is about to fill. Without `copies` it gets the cluster's default. */
export interface NewVolume {
  sizeBytes: number;
  copies?: number;
  /** See `PlannedVolume.is_direct`. */
  isDirect?: boolean;
}

/** The disk space that the copies of one deployment need together. */
export class Room {
  readonly #volumes = new Map<string, NewVolume[]>();

  constructor(private readonly api: Api) {}

  /** Adds volumes of a node. Throws the error of the call if that node, or those of the mirrors, cannot take all that were added. */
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
