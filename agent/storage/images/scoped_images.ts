/**
 * What a token with a scope can do with images: load those that it has built for its applications. See docs/explanations/security.md.
 *
 * @module
 */
import type { DiskLevel, Reclaim } from "../../../runtime/disk_level.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { denied, exampleName, type Scope } from "../../rpc/scope.ts";
import { builtImage, ownerOfImage } from "./built_images.ts";
import { type ImageRecords, MAX_LOADED_IMAGES } from "./image_records.ts";
import type { Images } from "./images.ts";
import type { SharedImages } from "./shared_images.ts";

/**
 * Maximum number of names of built images in one scope. The newest image of a name stays for at least a day. At the limit, a token with
 * that scope gets `resource_exhausted` for another name.
 */
export const MAX_SCOPE_IMAGES = 128;
/** Interval at which a load checks the disk, milliseconds. */
const CHECK_MS = 100;

type ImageScope = Pick<Scope, "name" | "covers">;

export interface ScopedImagesOptions {
  shared: Pick<SharedImages, "load">;
  images: Pick<Images, "layersOf">;
  imageRecords: Pick<ImageRecords, "list">;
  engine: Pick<ContainerEngine, "diskLevels">;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  reclaim: Reclaim;
}

/** Image operations for clients with a scope. They neither use nor reveal the images of others. */
export class ScopedImages {
  readonly #options: ScopedImagesOptions;

  constructor(options: ScopedImagesOptions) {
    this.#options = options;
  }

  /** Returns those of the digests that are layers of the scope's images on this node. An archive can omit them. */
  async findBlobs(
    digests: readonly string[],
    { scope, signal }: { scope: ImageScope; signal: AbortSignal },
  ): Promise<string[]> {
    const own = await this.#ownLayers(scope, signal);
    return digests.filter((digest) => own.has(digest));
  }

  /**
   * Loads the only image of an archive under `name`, whatever names the archive has. Throws `denied` unless that is the name of a build in
   * the scope, and `exhausted` if there are too many of these, or as soon as the disk is down to its reserve.
   */
  async load(
    archive: AsyncIterable<Uint8Array>,
    { scope, ...options }: Parameters<Images["load"]>[1] & { scope: ImageScope },
  ): ReturnType<Images["load"]> {
    const name = requireBuiltImage(options.name ?? "", scope);
    this.#requireCapacityForName(name, scope);
    await this.#options.reclaim("layers", 0);
    await this.#requireReserve(name);
    const knownLayers = await this.#ownLayers(scope, options.signal);
    const end = new AbortController();
    using both = new AbortScope([options.signal, end.signal]);
    const { signal } = both;
    // The size of an archive does not tell that of its files.
    const watch = async () => {
      for (;;) await sleep(CHECK_MS, signal).then(() => this.#requireReserve(name));
    };
    const watching = watch().catch((error) => end.abort(error));
    try {
      return await this.#options.shared.load(archive, { ...options, name, knownLayers, signal });
    } catch (error) {
      throw end.signal.reason instanceof RuntimeError ? end.signal.reason : error;
    } finally {
      end.abort();
      await watching;
    }
  }

  async #ownLayers(scope: ImageScope, signal: AbortSignal): Promise<ReadonlyMap<string, string>> {
    const names = ownNames(this.#options.imageRecords.list(), scope);
    return await this.#options.images.layersOf?.(names, signal) ?? new Map();
  }

  /** A name beyond the cluster's limit would evict that of another application. */
  #requireCapacityForName(name: string, scope: ImageScope): void {
    const all = this.#options.imageRecords.list();
    const own = ownNames(all, scope);
    if (own.includes(name) || (own.length < MAX_SCOPE_IMAGES && all.length < MAX_LOADED_IMAGES)) return;
    const reason = own.length >= MAX_SCOPE_IMAGES
      ? `the scope "${scope.name}" has ${MAX_SCOPE_IMAGES} built images already`
      : `the cluster has ${MAX_LOADED_IMAGES} loaded images already`;
    throw new RuntimeError(
      "exhausted",
      `Cannot load image "${name}": ${reason}; delete it with "hypercore image remove" and a token without a scope`,
    );
  }

  async #requireReserve(name: string): Promise<void> {
    const { engine, diskReserve } = this.#options;
    const isLow = ({ free, total }: DiskLevel) =>
      free.bytes < diskReserve * total.bytes || free.inodes < diskReserve * total.inodes;
    const { data, layers = data } = await engine.diskLevels();
    if (!isLow(data) && !isLow(layers)) return;
    throw new RuntimeError(
      "exhausted",
      `Cannot load image "${name}": the node's disk has too little free space for it; remove unused images and volumes, or call another node`,
    );
  }
}

/** Returns the canonical form of a name. Throws `denied` unless it is that of an image which is built for an application in the scope. */
export function requireBuiltImage(text: string, scope: ImageScope): string {
  const reference = text === "" ? undefined : parseReference(text);
  const [application, service] = reference?.repository.split("/") ?? [];
  const isBuilt = service !== undefined && reference!.name === `${builtImage(application, service)}:latest`;
  if (isBuilt && scope.covers(application)) return reference!.name;
  throw denied(
    "load image",
    text,
    `only the builds of its applications can be loaded, as ${builtImage(exampleName(scope), "SERVICE")}`,
  );
}

function ownNames(images: readonly { name: string }[], scope: ImageScope): string[] {
  return images.map(({ name }) => name).filter((name) =>
    scope.covers(ownerOfImage(parseReference(name)) ?? "")
  );
}
