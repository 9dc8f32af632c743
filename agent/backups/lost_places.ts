import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { BackupPlace, BackupRecords } from "./backup_records.ts";

/** Dependencies of {@linkcode LostPlaces}. */
export interface LostPlacesParts {
  nodeId: string;
  core: Pick<ClusterCore, "nodes">;
  enrolled: Pick<EnrolledNodes, "isDenied">;
  backupRecords: Pick<BackupRecords, "places">;
  volumeRecords: Pick<VolumeRecords, "get">;
}

/** Notices when a node with backups of this node's volumes is revoked or declared lost. It may have had the only recent ones. */
export class LostPlaces {
  readonly #parts: LostPlacesParts;
  #known = new Map<string, BackupPlace & { isRevoked: boolean }>();

  constructor(parts: LostPlacesParts) {
    this.#parts = parts;
  }

  /** Returns the names of the volumes that have lost such a node since the last call. */
  take(): string[] {
    const { nodeId: selfId, core, enrolled, backupRecords, volumeRecords } = this.#parts;
    const isHeld = ({ volume }: BackupPlace) => volumeRecords.get(volume)?.holder === selfId;
    const before = this.#known;
    this.#known = new Map(
      backupRecords.places().filter(isHeld).map((place) => [
        `${place.volume}@${place.nodeId}`,
        { ...place, isRevoked: enrolled.isDenied(place.nodeId) },
      ]),
    );
    const revoked = [...this.#known].filter(([key, { isRevoked }]) =>
      isRevoked && !before.get(key)?.isRevoked
    );
    // A live node has only given up backups that others have.
    const isLive = (nodeId: string) => core.nodes().some(({ id, life }) => id === nodeId && life === "live");
    const removed = [...before].filter(([key, place]) =>
      !this.#known.has(key) && !place.isRevoked && isHeld(place) && !isLive(place.nodeId)
    );
    return [...new Set([...revoked, ...removed].map(([, { volume }]) => volumeRecords.get(volume)!.name))];
  }
}
