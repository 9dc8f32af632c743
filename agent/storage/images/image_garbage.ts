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
} from "../../../runtime/kernel/disk_level.ts";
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

/**
 * Fraction of the disk that is freed in addition to what is needed. Otherwise, the next image would fill the
 * disk again.
 */
const MARGIN = 0.05;
/**
 * On a nearly full disk, the search for unused images is repeated each time the free space has dropped by
 * this fraction of the disk.
 */
const STEP = 0.01;
/**
 * How long a built image keeps its name while no revision of its application uses it, in milliseconds. This
 * bridges the time from `hypercore build` or `hypercore down` to the next `hypercore up`.
 */
export const NAME_GRACE_MS = 24 * 3_600_000;

/** Images that the cluster needs besides those of this node's workloads, as returned by {@linkcode imageKey}. */
export interface RequiredImages {
  /** Images of workloads and schedules, and of the current and previous versions of applications. */
  current: ReadonlySet<string>;
  /**
   * Images of finished workloads, and of all revisions of applications. They are kept only if they cannot be
   * pulled again.
   */
  history: ReadonlySet<string>;
  /**
   * Applications with revisions that cannot be read at the moment. Those revisions may refer to any of the
   * application's built images.
   */
  unreadable: ReadonlySet<string>;
}

export interface ImageGarbageOptions {
  nodeName: string;
  images: Pick<Images, "noteUse" | "removeUnused">;
  imageRecords: Pick<ImageRecords, "list" | "built" | "remove">;
  engine: Pick<ContainerEngine, "diskLevels">;
  manager: Pick<WorkloadManager, "list">;
  events: Pick<ClusterEvents, "emit">;
  /**
   * Fraction of the disk's bytes or inodes in use above which unused images are deleted. A value of 1 or more
   * disables all automatic deletion of images.
   */
  imageDiskLimit: number;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  required: () => Promise<RequiredImages>;
  nowMs: () => number;
  signal: AbortSignal;
  log: Log;
}

/** Returns how much of a disk resource (bytes or inodes) should be free, given its total. */
type Wanted = (resource: keyof DiskAmount, total: number) => number;

/**
 * Deletes this node's unused images. Writers that know in advance how much space they need call {@linkcode
 * reclaim}. For all other writers, {@linkcode reclaimIfLow} frees space before the disk reserve is reached.
 * No method throws; failures are logged.
 */
export class ImageGarbage {
  readonly #options: ImageGarbageOptions;
  readonly #turn = new Semaphore(1);
  readonly #startedMs: number;
  /** When each name of a built image was last seen in use, in milliseconds since the epoch. */
  #namedAtMs = new Map<string, number>();
  /** The highest free space seen since {@linkcode reclaimIfLow} last searched for unused images. */
  #mostFree: DiskAmount = { bytes: Infinity, inodes: Infinity };
  #isSeeking = false;
  /** Whether unused images are being deleted to free disk space. */
  #isDeleting = false;

  constructor(options: ImageGarbageOptions) {
    this.#options = options;
    this.#startedMs = options.nowMs();
  }

  /**
   * Deletes built images that nothing refers to any more, and other unused images if the disk is nearly full.
   * Call this regularly.
   */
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
      // Delete images only if they are on the file system that lacks space. Two file systems are taken to be
      // the same if they have the same total size.
      if ((levels[disk] ?? levels.data).total.bytes !== level.total.bytes || !lacks(level, wanted)) return;
      using patience = new AbortScope([signal], { timeoutMs: RECLAIM_MS });
      await untilAborted(this.#attempt(() => this.#free(wanted)), patience.signal);
    });

  /**
   * Starts deleting unused images in the background if the disk is nearly full, and has become fuller since
   * the last attempt. Returns whether images are being deleted. Cheap to call.
   */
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

  /**
   * Returns how much of a disk should stay free. Unused images are deleted if less is free. Regardless of
   * `imageDiskLimit`, the amount is larger than the disk reserve, so that images are deleted before the
   * reserve is reached.
   */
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

  /** Deletes unused images if the disk has less free space than `wanted` asks for. */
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
      const removed =
        await images.removeUnused?.({ findGarbage, nowMs, signal }).finally(() => this.#isDeleting = false) ??
          [];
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

  /** Returns a function that reports whether an image is still needed, and so must not be deleted. */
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
      // Keep an image that was loaded from an archive, even if this node got it from another member. No
      // registry has such an image, and that member may be gone.
      return !isPulled || repositories.some((repository) => isInRepository(name, repository));
    };
  }

  /**
   * Untags the images that were built for this node and that nothing uses any more. A named image is never
   * garbage-collected, and users do not remove these generated names themselves.
   */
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
