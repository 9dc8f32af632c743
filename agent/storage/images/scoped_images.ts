/**
 * Image operations for tokens with a scope, which may only load, list and remove the builds of their
 * own applications. See docs/trust.md.
 *
 * @module
 */
import type { DiskLevel, Reclaim } from "../../../runtime/kernel/disk_level.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { denied, exampleName, ONE_RECORD, type Scope } from "../../rpc/scope.ts";
import { builtImage, ownerOfImage } from "./built_images.ts";
import { type ImageRecords, type NamedImage } from "./image_records.ts";
import type { Images } from "./images.ts";
import type { SharedImages } from "./shared_images.ts";
import type { Image } from "../../../runtime/image/mod.ts";
import { parseImage } from "../../spec/mod.ts";

/**
 * Maximum number of names of built images within one token scope (the applications that a token is restricted
 * to). The newest image with each name is kept for at least a day. At the limit, a token with that scope gets
 * `resource_exhausted` for a new name.
 */
export const MAX_SCOPE_IMAGES = 128;
/** How often the free disk space is checked while an image is being loaded, in milliseconds. */
const CHECK_MS = 100;
/** How many times the disk's reserve a load leaves free, so that the workloads of others can still grow. */
const RESERVE_FACTOR = 2;

type ImageScope = Pick<Scope, "name" | "covers" | "requireShare">;

export interface ScopedImagesOptions {
  shared: Pick<SharedImages, "load" | "list">;
  images: Pick<Images, "layersOf">;
  imageRecords: Pick<ImageRecords, "list">;
  engine: Pick<ContainerEngine, "diskLevels">;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  reclaim: Reclaim;
}

/**
 * Image operations for clients whose token is restricted to some applications (its scope). The operations
 * neither use nor reveal the images of other applications.
 */
export class ScopedImages {
  readonly #options: ScopedImagesOptions;

  constructor(options: ScopedImagesOptions) {
    this.#options = options;
  }

  /**
   * Returns the subset of `digests` that are layers of this node's images for the applications in the token's
   * scope. A client can omit these from an archive that it uploads.
   */
  async findBlobs(
    digests: readonly string[],
    { scope, signal }: { scope: ImageScope; signal: AbortSignal },
  ): Promise<string[]> {
    const own = await this.#ownLayers(scope, signal);
    return digests.filter((digest) => own.has(digest));
  }

  /**
   * Loads the single image in an archive under `name`, ignoring the names in the archive. Throws `denied`
   * unless `name` is a built image's name within the scope. Throws `exhausted` if the scope has too many
   * images, or as soon as the free disk space falls to twice the reserve.
   */
  async load(
    archive: AsyncIterable<Uint8Array>,
    { scope, ...options }: Parameters<SharedImages["load"]>[1] & { scope: ImageScope },
  ): ReturnType<Images["load"]> {
    const name = requireBuiltImage(options.name ?? "", scope);
    this.#requireCapacityForName(name, scope);
    const { engine, diskReserve, reclaim } = this.#options;
    const { data, layers = data } = await engine.diskLevels();
    await reclaim("layers", (RESERVE_FACTOR - 1) * diskReserve * layers.total.bytes);
    await this.#requireReserve(name);
    const knownLayers = await this.#ownLayers(scope, options.signal);
    const end = new AbortController();
    using both = new AbortScope([options.signal, end.signal]);
    const { signal } = both;
    // Keep checking the free disk space while the image archive is loaded, because the archive's size does
    // not reveal the size of its unpacked files.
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

  /** Returns the builds of the scope's applications. Of a build on another node, only the name and digest are known. */
  async list(scope: ImageScope, signal: AbortSignal): Promise<(Image | NamedImage)[]> {
    const local = await this.#options.shared.list(signal);
    return this.#options.imageRecords.list().filter(({ name }) => ownNames([{ name }], scope).length > 0)
      .map((built) =>
        local.find(({ name, digest }) => name === built.name && digest === built.digest) ?? built
      );
  }

  async #ownLayers(scope: ImageScope, signal: AbortSignal): Promise<ReadonlyMap<string, string>> {
    const names = ownNames(this.#options.imageRecords.list(), scope);
    return await this.#options.images.layersOf?.(names, signal) ?? new Map();
  }

  /** Throws `exhausted` if the scope has no room for another name. */
  #requireCapacityForName(name: string, scope: ImageScope): void {
    const own = ownNames(this.#options.imageRecords.list(), scope);
    if (own.includes(name)) return;
    const action = `load image "${name}"`;
    if (own.length < MAX_SCOPE_IMAGES) return scope.requireShare("images", { added: ONE_RECORD, action });
    const reason = `the scope "${scope.name}" has ${MAX_SCOPE_IMAGES} built images already`;
    throw cannot(action, "exhausted", `${reason}; delete unused ones with "hypercore image remove"`);
  }

  async #requireReserve(name: string): Promise<void> {
    const { engine } = this.#options;
    const diskReserve = RESERVE_FACTOR * this.#options.diskReserve;
    const isLow = ({ free, total }: DiskLevel) =>
      free.bytes < diskReserve * total.bytes || free.inodes < diskReserve * total.inodes;
    const { data, layers = data } = await engine.diskLevels();
    if (!isLow(data) && !isLow(layers)) return;
    const reason =
      "the node's disk has too little free space for it; remove unused images and volumes, or call another node";
    throw cannot(`load image "${name}"`, "exhausted", reason);
  }
}

/**
 * Returns the canonical form of an image name. Throws `denied` unless it names an image that is built for an
 * application in the scope.
 */
export function requireBuiltImage(text: string, scope: ImageScope): string {
  const reference = text === "" ? undefined : parseReference(text);
  const [application, service] = reference?.repository.split("/") ?? [];
  const isOfService = service !== undefined &&
    reference!.name === `${builtImage(application, service)}:latest`;
  if (isOfService && scope.covers(application)) return reference!.name;
  throw denied(
    "load image",
    text,
    `only the builds of its applications can be loaded, as ${builtImage(exampleName(scope), "SERVICE")}`,
  );
}

/** Rule for a field `imageRef`, which must name a build of an application in the scope. */
export function requireOwnBuild({ imageRef }: { imageRef: string }, scope: Scope): void {
  const application = ownerOfImage(parseReference(parseImage(imageRef))) ?? "";
  if (!scope.covers(application)) {
    throw denied("remove image", imageRef, "only the builds of its applications can be removed");
  }
  scope.requireChangeable(application, { action: "remove image", name: imageRef });
}

function ownNames(images: readonly { name: string }[], scope: ImageScope): string[] {
  return images.map(({ name }) => name).filter((name) =>
    scope.covers(ownerOfImage(parseReference(name)) ?? "")
  );
}
