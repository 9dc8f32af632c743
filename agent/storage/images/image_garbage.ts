import { isBuilt } from "../../../runtime/image/reference.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import {
  type DiskAmount,
  type DiskLevel,
  type DiskLevels,
  type Reclaim,
  RECLAIM_MS,
  reserveOf,
  RESOURCES,
} from "../../../runtime/disk_level.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import {
  isInRepository,
  parseReference,
  repositoryOf,
  type StoredImage,
} from "../../../runtime/image/mod.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { imagesOf } from "../../spec/mounted_images.ts";
import { ownerOfImage } from "./built_images.ts";
import type { ImageRecords } from "./image_records.ts";
import type { Images } from "./images.ts";

/** Fraction of the disk that is freed beyond what is needed. Otherwise, the next image would fill the disk again. */
const MARGIN = 0.05;
/** Fraction of a nearly full disk after whose loss garbage is sought again. */
const STEP = 0.01;
/** Time for which a built image keeps its name without a revision, as between `build` or `down` and `up`; milliseconds. */
export const NAME_GRACE_MS = 24 * 3_600_000;

/** Images that the cluster needs besides those of this node's workloads, as returned by {@linkcode imageKey}. */
export interface RequiredImages {
  /** Images of workloads and schedules, and of the current and previous versions of applications. */
  current: ReadonlySet<string>;
  /** Images of ended workloads, and of all revisions of applications. Needed only if they cannot be pulled again. */
  history: ReadonlySet<string>;
  /** Applications with revisions that cannot be read now. These may name any of their built images. */
  unreadable: ReadonlySet<string>;
}

export interface ImageGarbageOptions {
  nodeName: string;
  images: Pick<Images, "noteUse" | "removeUnused">;
  imageRecords: Pick<ImageRecords, "list" | "built" | "remove">;
  engine: Pick<ContainerEngine, "diskLevels">;
  manager: Pick<WorkloadManager, "list">;
  events: Pick<ClusterEvents, "emit">;
  /** Fraction of the disk's bytes or inodes above which unused images are deleted; 1 or more to keep them. */
  imageDiskLimit: number;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  required: () => Promise<RequiredImages>;
  nowMs: () => number;
  signal: AbortSignal;
  log: Log;
}

/** Returns how much of a resource should be free, of this total. */
type Wanted = (resource: keyof DiskAmount, total: number) => number;

/**
 * Deletes unused images of this node. Who knows its need in advance calls {@linkcode reclaim}. For all other writers,
 * {@linkcode reclaimIfLow} keeps room ahead of the reserve. No method throws: failures are logged.
 */
export class ImageGarbage {
  readonly #options: ImageGarbageOptions;
  readonly #turn = new Semaphore(1);
  readonly #startedMs: number;
  /** When each name of a built image was last seen in use, milliseconds since the epoch. */
  #namedAtMs = new Map<string, number>();
  /** The most that was free since {@linkcode reclaimIfLow} last sought garbage. */
  #mostFree: DiskAmount = { bytes: Infinity, inodes: Infinity };
  #isSeeking = false;
  /** Whether the search in progress has found garbage. */
  #isDeleting = false;

  constructor(options: ImageGarbageOptions) {
    this.#options = options;
    this.#startedMs = options.nowMs();
  }

  /** Deletes the built images that nothing names any more, and other unused ones if the disk is nearly full. Call it regularly. */
  collect(): Promise<void> {
    const { images, nowMs, signal, log } = this.#options;
    const findGarbage = async () => {
      const isNeeded = await this.#findNeeded();
      return (image: StoredImage) => isBuilt(image.name) && !isNeeded(image);
    };
    return this.#attempt(async () => {
      await this.#removeNames();
      const removed = await images.removeUnused?.({ findGarbage, nowMs, signal }) ?? [];
      if (removed.length > 0) {
        log.info("deleted built images that no revision of an application uses", {
          images: removed.join(" "),
        });
      }
      await this.#free(this.#headroom);
      await images.noteUse?.(await this.#findNeeded(), signal);
    });
  }

  readonly reclaim: Reclaim = (disk, bytes) =>
    this.#attempt(async () => {
      const { engine, diskReserve: share, signal } = this.#options;
      const wanted: Wanted = (resource, total) =>
        reserveOf(resource, { total, share }) + (resource === "bytes" ? bytes : 0);
      const levels = await engine.diskLevels();
      const level = levelOfImages(levels);
      // Images make no room on another file system. The layers and the volumes can share one beside that of the data directory.
      if ((levels[disk] ?? levels.data).total.bytes !== level.total.bytes || !lacks(level, wanted)) return;
      using patience = new AbortScope([signal], { timeoutMs: RECLAIM_MS });
      await untilAborted(this.#attempt(() => this.#free(wanted)), patience.signal);
    });

  /** Begins to delete unused images if the disk is nearly full, and has become fuller. Returns whether any are being deleted. Cheap. */
  reclaimIfLow(levels: DiskLevels): boolean {
    const level = levelOfImages(levels);
    for (const each of RESOURCES) this.#mostFree[each] = Math.max(this.#mostFree[each], level.free[each]);
    const trigger: Wanted = (resource, total) =>
      Math.min(this.#headroom(resource, total), this.#mostFree[resource] - STEP * total);
    if (!this.#isSeeking && lacks(level, trigger)) {
      this.#isSeeking = true;
      this.#mostFree = { ...level.free };
      void this.#attempt(() => this.#free(this.#headroom)).then(() => this.#isSeeking = false);
    }
    return this.#isDeleting;
  }

  /** What unused images leave free. Whatever the limit, they go before the reserve is reached. */
  readonly #headroom: Wanted = (resource, total) => {
    const { imageDiskLimit, diskReserve: share } = this.#options;
    return Math.max(
      total - imageDiskLimit * total,
      reserveOf(resource, { total, share }) + Math.max(share, MARGIN) * total,
    );
  };

  async #attempt(work: () => Promise<void>): Promise<void> {
    const { imageDiskLimit, signal, log } = this.#options;
    if (imageDiskLimit >= 1) return;
    await work().catch((error) => {
      if (!signal.aborted) log.warn("cannot delete unused images", { reason: reasonOf(error) });
    });
  }

  /** Deletes unused images if less is free than is wanted. */
  #free(wanted: Wanted): Promise<void> {
    const { nodeName, images, engine, events, nowMs, signal, log } = this.#options;
    const read = async () => levelOfImages(await engine.diskLevels());
    const ample: Wanted = (resource, total) => wanted(resource, total) + MARGIN * total;
    const findGarbage = async () => {
      if (!lacks(await read(), ample)) return undefined;
      const isNeeded = await this.#findNeeded();
      return (image: StoredImage) => {
        const isGarbage = !isNeeded(image);
        this.#isDeleting ||= isGarbage;
        return isGarbage;
      };
    };
    return this.#turn.run(async () => {
      const level = await read();
      if (!lacks(level, wanted)) return;
      const removed = await images.removeUnused?.({ findGarbage, nowMs, signal }).finally(() =>
        this.#isDeleting = false
      ) ?? [];
      if (removed.length === 0) return;
      const used = RESOURCES.map((each) => level.total[each] && 1 - level.free[each] / level.total[each]);
      const percent = Math.round(100 * Math.max(...used));
      log.info("deleted unused images to free disk space", { percent, images: removed.join(" ") });
      const what = removed.length === 1 ? "an unused image" : `${removed.length} unused images`;
      const value =
        `node "${nodeName}" has deleted ${what} to free space on its disk, which was ${percent} % full`;
      events.emit(nodeName, { case: "note", value });
    });
  }

  /** Returns a function that reports whether an image must stay. */
  async #findNeeded(): Promise<(image: StoredImage) => boolean> {
    const { imageRecords, manager, required } = this.#options;
    const { current, history, unreadable } = await required();
    const loaded = imageRecords.list();
    const own = manager.list().flatMap(({ record }) => imagesOf(record.request).map(imageKey));
    const kept = new Set([...current, ...own, ...loaded.map(({ digest }) => digest)]);
    const repositories = loaded.map(({ name }) => repositoryOf(parseReference(name)));
    return ({ name, digest, isPulled }) => {
      if (kept.has(name) || kept.has(digest)) return true;
      if (isBuilt(name)) return history.has(digest) || unreadable.has(ownerOfImage(parseReference(name))!);
      if (!history.has(name) && !history.has(digest)) return false;
      // A loaded image that was pulled from a member is in no registry either, and that member may be gone.
      return !isPulled || repositories.some((repository) => isInRepository(name, repository));
    };
  }

  /** Removes the names of this node's builds that nothing uses. Nobody does that by hand, and a name keeps its image. */
  async #removeNames(): Promise<void> {
    const { nodeName, imageRecords, required, nowMs } = this.#options;
    const { current, history, unreadable } = await required();
    const beforeMs = nowMs() - NAME_GRACE_MS;
    this.#namedAtMs = new Map(
      imageRecords.built({ nodeName, beforeMs: Infinity }).map(({ name, digest }) => {
        const isUsed = [name, digest].some((key) => current.has(key) || history.has(key)) ||
          unreadable.has(ownerOfImage(parseReference(name))!);
        return [name, isUsed ? nowMs() : Math.min(nowMs(), this.#namedAtMs.get(name) ?? this.#startedMs)];
      }),
    );
    const unused = imageRecords.built({ nodeName, beforeMs }).filter(({ name }) =>
      this.#namedAtMs.get(name)! < beforeMs
    );
    await Promise.all(unused.map(({ name }) => imageRecords.remove(name)));
  }
}

function levelOfImages({ data, layers = data }: DiskLevels): DiskLevel {
  return layers;
}

function lacks({ free, total }: DiskLevel, wanted: Wanted): boolean {
  return RESOURCES.some((resource) => free[resource] < wanted(resource, total[resource]));
}

/** Returns the digest of a requested image or, if the request has none, its canonical name. */
export function imageKey({ imageRef, imageDigest }: { imageRef: string; imageDigest: string }): string {
  if (imageDigest !== "") return imageDigest;
  const { digest, name } = parseReference(imageRef);
  return digest ?? name;
}
