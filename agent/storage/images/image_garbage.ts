import type { ContainerEngine } from "../../../runtime/engine.ts";
import { parseReference } from "../../../runtime/image/mod.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { ImageRecords } from "./image_records.ts";
import type { Images } from "./images.ts";

/**
 * Once the disk is full, images are deleted until its usage is this much below the limit, as a fraction of the disk. Otherwise, the
 * next image would fill the disk again.
 */
const MARGIN = 0.05;
/** Time within which a revision must use the image of a sent path, milliseconds. */
export const SENT_GRACE_MS = 24 * 3_600_000;

/** Images that the cluster needs besides those of this node's workloads, as returned by {@linkcode imageKey}. */
export interface RequiredImages {
  /** Images of workloads and schedules, and of the current and previous versions of applications. */
  current: ReadonlySet<string>;
  /** Images of ended workloads, and of all revisions of applications. Needed only if they cannot be pulled again. */
  history: ReadonlySet<string>;
}

export interface ImageGarbageOptions {
  nodeName: string;
  images: Pick<Images, "removeUnused">;
  imageRecords: Pick<ImageRecords, "digests" | "sent" | "remove">;
  engine: Pick<ContainerEngine, "diskSpace">;
  manager: Pick<WorkloadManager, "list">;
  events: Pick<ClusterEvents, "emit">;
  /** Fraction of the disk above which unused images are deleted; 1 or more to keep them. */
  imageDiskLimit: number;
  required: () => Promise<RequiredImages>;
  nowMs: () => number;
  signal: AbortSignal;
  log: Log;
}

/** Deletes unused images of this node when its disk is nearly full. */
export class ImageGarbage {
  readonly #options: ImageGarbageOptions;

  constructor(options: ImageGarbageOptions) {
    this.#options = options;
  }

  /**
   * Deletes unused images if the disk is nearly full, or if less than `neededBytes` are free. Call it regularly. Never throws:
   * failures are logged.
   */
  async collect(neededBytes = 0): Promise<void> {
    const { nodeName, images, imageRecords, engine, manager, events, required, nowMs, signal, log } =
      this.#options;
    let limit = this.#options.imageDiskLimit;
    if (limit >= 1) return;
    let percent: number | undefined;
    try {
      const { current, history } = await required();
      // Nobody deletes these names by hand, and a name keeps its image.
      for (const { name, digest } of imageRecords.sent({ nodeName, beforeMs: nowMs() - SENT_GRACE_MS })) {
        if (!history.has(name) && !current.has(digest)) await imageRecords.remove(name);
      }
      const loaded = imageRecords.digests();
      const removed = await images.removeUnused?.({
        isNeeded: ({ name, digest, isPulled }) => {
          // The workloads are listed each time, because they can start during the deletions.
          const running = manager.list().map(({ record }) => imageKey(record.request));
          return [name, digest].some((key) => {
            return running.includes(key) || current.has(key) || loaded.has(key) ||
              !isPulled && history.has(key);
          });
        },
        isFull: async () => {
          const { freeBytes, totalBytes } = await engine.diskSpace();
          if (totalBytes === 0) return false; // unknown
          const used = 1 - freeBytes / totalBytes;
          percent ??= Math.round(used * 100);
          if (used > limit) limit = this.#options.imageDiskLimit - MARGIN;
          else if (freeBytes >= neededBytes) return false;
          return true;
        },
        nowMs: nowMs(),
        signal,
      }) ?? [];
      if (removed.length === 0) return;
      log.info("deleted unused images to free disk space", {
        percent,
        images: removed.join(" "),
      });
      const what = removed.length === 1 ? "an unused image" : `${removed.length} unused images`;
      const value =
        `node "${nodeName}" has deleted ${what} to free space on its disk, which was ${percent} % full`;
      events.emit(nodeName, { case: "note", value });
    } catch (error) {
      if (!signal.aborted) log.warn("cannot delete unused images", { reason: reasonOf(error) });
    }
  }
}

/** Returns the digest of a requested image or, if the request has none, its canonical name. */
export function imageKey({ imageRef, imageDigest }: { imageRef: string; imageDigest: string }): string {
  if (imageDigest !== "") return imageDigest;
  const { digest, name } = parseReference(imageRef);
  return digest ?? name;
}
