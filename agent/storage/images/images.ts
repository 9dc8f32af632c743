import type { Reclaim } from "../../../runtime/kernel/disk_level.ts";
import type {
  Credentials,
  EnsureOptions,
  Image,
  ImageMembers,
  LoadOptions,
  LocalBlobs,
  PullProgress,
  RemoveUnusedOptions,
  SharedLogins,
  StoredImage,
} from "../../../runtime/image/mod.ts";

/** Image store of a node. All errors are `RuntimeError`s. */
export interface Images {
  /**
   * Pulls an image from its registry and tags it with `ref`. Pulls the version with this `digest` if it is set, otherwise the
   * version to which `ref` currently refers.
   */
  pull(
    ref: string,
    options: { digest?: string; signal: AbortSignal; onProgress: (progress: PullProgress) => void },
  ): Promise<Image>;
  load(
    archive: AsyncIterable<Uint8Array>,
    options: LoadOptions & { signal: AbortSignal },
  ): Promise<Image[]>;
  /**
   * Yields the image with this digest as an archive, tagged as `name`. Throws `not-found` if no node has the
   * image.
   */
  save?(digest: string, options: { name: string; signal: AbortSignal }): AsyncIterable<Uint8Array>;
  /**
   * Returns the manifest and configuration digests of an image version for this node's platform. Pulls the
   * image if necessary, like {@linkcode ensure}.
   */
  variant?(
    ref: string,
    options: { digest: string; signal: AbortSignal },
  ): Promise<{ manifestDigest: string; configDigest: string }>;
  /**
   * Pulls an image unless this node already has it. `digest` selects a version of the image. Verifies
   * `signatures`, and caches them for the container's start.
   */
  ensure(
    ref: string,
    options: Pick<EnsureOptions, "digest" | "signatures" | "signal" | "onProgress">,
  ): Promise<unknown>;
  /**
   * Throws the same errors as {@linkcode ensure} if no variant of an image is available for this node's
   * platform. Downloads no layers.
   */
  checkPlatform?(ref: string, options: { digest?: string; signal: AbortSignal }): Promise<void>;
  /** Returns the paths that an image declares with `VOLUME`. Downloads no layers, and throws like {@linkcode checkPlatform}. */
  declaredVolumes?(ref: string, options: { digest?: string; signal: AbortSignal }): Promise<string[]>;
  /** Returns the digest that a reference has in its registry. */
  resolve(ref: string, signal?: AbortSignal): Promise<string>;
  list(signal?: AbortSignal): Promise<Image[]>;
  /**
   * Returns only the names and digests of the images. Much cheaper than {@linkcode list} on a node with many
   * images.
   */
  names(): Promise<(Pick<Image, "name" | "digest"> & Partial<Pick<StoredImage, "isPulled">>)[]>;
  remove(ref: string, signal?: AbortSignal): Promise<void>;
  /**
   * Records that the images matching `isNeeded` are in use now. Unused images are later deleted in order of
   * their last use.
   */
  noteUse?(isNeeded: (image: StoredImage) => boolean, signal?: AbortSignal): Promise<void>;
  /** Deletes unused images, the least recently used first. Returns their names. */
  removeUnused?(options: RemoveUnusedOptions): Promise<string[]>;
  /** Sets the mirror URLs that later pulls try before a registry, by registry host. */
  useMirrors?(mirrors: Readonly<Record<string, readonly string[]>>): void;
  /** Sets the function that is called to free disk space for images and containers. */
  whenFull?(reclaim: Reclaim): void;
  /**
   * Returns the subset of `digests` whose blobs exist on at least one node. A client can omit these blobs from an archive that it
   * uploads.
   */
  findBlobs?(digests: readonly string[], signal?: AbortSignal): Promise<string[]>;
  /**
   * Returns the diff id of each layer of the named images, by the layer's blob digest. Images that this node
   * does not have are skipped.
   */
  layersOf?(names: readonly string[], signal?: AbortSignal): Promise<Map<string, string>>;
  /** Image blobs that other nodes can download; absent if the store does not share them. */
  readonly blobs?: Pick<LocalBlobs, "present" | "open">;
  /** Makes the other nodes available as sources of images, in addition to registries. */
  joinMembers?(members: ImageMembers): void;
  /** Sets the cluster's logins, which take precedence over this node's own. */
  shareLogins?(logins: SharedLogins): void;
  /** Checks credentials for a registry. Throws if the registry rejects them or does not respond. */
  checkLogin?(registry: string, credentials: Credentials, signal?: AbortSignal): Promise<void>;
}
