import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { BackupRecords } from "./backup_records.ts";
import type { RepositoryNodes } from "./repository_nodes.ts";

/**
 * How often to check whether the backups of one of this node's volumes are stored only on this node, in
 * milliseconds.
 */
const POLL_MS = 2_000;
/** Delay before the next attempt after no other node has accepted a volume's backups, in milliseconds. */
const RETRY_MS = 60_000;
/** Maximum number of nodes that are asked to store the backups of a volume. */
const CONSIDERED = 4;

export interface BackupCustodyOptions {
  nodeId: string;
  core: Pick<ClusterCore, "lockManagers" | "nodes">;
  backupRecords: Pick<BackupRecords, "key" | "places" | "addPlace">;
  volumeRecords: Pick<VolumeRecords, "get">;
  repositoryNodes: Pick<RepositoryNodes, "mirror">;
  log: Log;
}

/**
 * Ensures that the backups of a volume are not stored only on the volume's primary, where one failure would
 * destroy both. That would happen when the volume moves to the node that stores its backups, or is restored
 * there.
 */
export class BackupCustody implements AsyncDisposable {
  readonly #options: BackupCustodyOptions;
  readonly #lock = new KeyedLock();
  readonly #closing = new AbortController();
  #polling: Promise<void> = Promise.resolve();

  constructor(options: BackupCustodyOptions) {
    this.#options = options;
  }

  /** Starts checking the backups of this node's volumes periodically. */
  start(): void {
    const { nodeId, backupRecords, volumeRecords, log } = this.#options;
    const { signal } = this.#closing;
    let isDone = true;
    this.#polling = repeat(async () => {
      isDone = true;
      for (const { volume, nodeId: place } of backupRecords.places()) {
        if (place !== nodeId || volumeRecords.get(volume)?.holder !== nodeId) continue;
        if (!await this.share(volume)) isDone = false;
      }
    }, {
      everyMs: ({ hasFailed }) => isDone && !hasFailed ? POLL_MS : RETRY_MS,
      startsNow: true,
      onError: onFailure(log).warn("cannot check which nodes store the backups"),
      signal,
    }).ended;
  }

  /**
   * Copies the backups of the volume with this id to another node, if no other reachable node has any.
   * Returns false, and logs the reasons, if no node accepts them. Throws only if `signal` aborts.
   */
  share(volume: string, signal = this.#closing.signal): Promise<boolean> {
    return this.#lock.run(volume, () => this.#share(volume, signal), { signal });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#polling;
  }

  async #share(volume: string, signal: AbortSignal): Promise<boolean> {
    const { nodeId, core, backupRecords, repositoryNodes, log } = this.#options;
    const places = backupRecords.places(volume).map((place) => place.nodeId);
    if (!places.includes(nodeId)) return true;
    const others = new Map(
      core.nodes().filter(({ isSelf, life }) => !isSelf && life === "live").map((node) => [node.id, node]),
    );
    if (places.some((id) => others.has(id))) return true;
    // Try cordoned nodes last, because they may be about to leave the cluster.
    const isCordoned = (id: string) => Number(others.get(id)!.header?.cordoned ?? false);
    const candidates = core.lockManagers(`backup/${volume}`, CONSIDERED + 1).filter((id) => others.has(id));
    for (const id of candidates.sort((a, b) => isCordoned(a) - isCordoned(b))) {
      const nodeName = others.get(id)!.name;
      try {
        const key = backupRecords.key(volume);
        if (key === undefined) return true;
        await repositoryNodes.mirror(id, { repository: key.repository, from: nodeId }, { signal });
        await backupRecords.addPlace({ volume, nodeId: id, nodeName });
        return true;
      } catch (error) {
        signal.throwIfAborted();
        log.warn("cannot copy backups to a node other than the one that has their volume", {
          volume,
          nodeName,
          reason: reasonOf(error),
        });
      }
    }
    return candidates.length === 0;
  }
}
