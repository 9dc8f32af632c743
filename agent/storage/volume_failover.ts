import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { LostVolumes, RestoredVolumes } from "./backups/lost_volumes.ts";
import type { Takeovers } from "./mirrors/takeovers.ts";

/** Brings the volumes of a failed node's workload to this node, before the workload starts here. */
export class VolumeFailover {
  readonly #mirrors: Takeovers;
  readonly #backups: LostVolumes;

  constructor(mirrors: Takeovers, backups: LostVolumes) {
    this.#mirrors = mirrors;
    this.#backups = backups;
  }

  /**
   * Switches mirrored volumes to this node's copies and mounts them; restores other volumes from their backups. Disposal of the result
   * undoes only a restore. Throws like {@linkcode Takeovers.failOver} and {@linkcode LostVolumes.restore}.
   */
  async takeOver(
    request: Pick<VmSpawnRequest, "mounts" | "replica">,
    options: { lostNodeId: string; signal?: AbortSignal },
  ): Promise<RestoredVolumes> {
    // A mirror has all confirmed writes, so it comes first. The restore skips the volumes that this node holds by then.
    await this.#mirrors.failOver(request, options.signal);
    return await this.#backups.restore(request, options);
  }
}
