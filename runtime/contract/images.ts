/** Download progress of one blob. */
export interface PullProgress {
  digest: string;
  status: "waiting" | "downloading" | "downloaded" | "unpacking" | "done" | "exists";
  bytes: number;
  totalBytes: number;
  bytesPerSecond: number;
}

/** Health check that an image declares. Absent values mean Docker's defaults. */
export interface ImageHealthcheck {
  args: readonly string[];
  intervalMs?: number;
  timeoutMs?: number;
  startPeriodMs?: number;
  startIntervalMs?: number;
  retries?: number;
}

/** An image in containerd's store. */
export interface Image {
  /** Canonical name, e.g. `docker.io/library/nginx:1`. */
  name: string;
  /** Digest of the index or manifest that the name refers to. */
  digest: string;
  /** Size of the manifest, configuration and compressed layers for this platform, in bytes. */
  sizeBytes: number;
  createdAtMs: number;
  /** Platform, such as `linux/amd64`; empty if unknown. */
  platform: string;
}

/** The facts about an image that decide whether it is still needed. */
export interface StoredImage extends Pick<Image, "name" | "digest"> {
  /** Whether the image was pulled, so that it can be pulled again. Otherwise, this node may have the only copy. */
  isPulled: boolean;
}

/** Signature rule for an image. It is satisfied if at least one of the keys has signed the image. */
export interface SignatureRule {
  /** The public keys whose signatures are accepted, in PEM, by key name. */
  readonly keys: Readonly<Record<string, string>>;
  /** Receives the result of the signature search before the image is used. Throws to refuse the image. */
  judge(result: SignatureResult): void;
}

/** Result of the search for a signature of an image. */
export type SignatureResult =
  & {
    /** Canonical name of the image. */
    image: string;
    /** Digest of the image's index or manifest. */
    digest: string;
  }
  & (
    /** Name of the key that signed the image. */
    | { key: string }
    /**
     * Reason why no valid signature was found. `isUnknown` means that the search failed, for example because the registry did not
     * respond. Another node may then find a signature.
     */
    | { reason: string; isUnknown: boolean }
  );

export interface FindOptions {
  /** Whether this node is about to download the image. If so, announces this node to the other nodes as a source of the image. */
  isStarting: boolean;
  signal?: AbortSignal;
}

/** The other nodes of the cluster, as sources of images. */
export interface ImageMembers {
  /**
   * Finds the nodes that have blobs of an image, or are downloading it. `image` is the digest of its index or manifest. Throws only
   * if the signal aborts.
   */
  find(image: string, digests: readonly string[], options: FindOptions): Promise<MemberBlobs>;
}

/**
 * Access to an image's blobs on other nodes. Covers only the blobs that {@linkcode ImageMembers.find} was
 * asked for.
 */
export interface MemberBlobs {
  /**
   * Whether some node has failed to respond or to send data so far. That node may only be busy, so a retry
   * can help.
   */
  readonly isIncomplete: boolean;
  /** Reports whether any other node has the complete blob. Throws only if the signal aborts. */
  has(digest: string): Promise<boolean>;
  /**
   * Streams a blob from `offset` on, at most up to `endBytes`. Ends early if no node can send the rest. The data is not verified.
   * Throws only if the signal aborts.
   */
  read(digest: string, options: ReadOptions): AsyncIterable<Uint8Array>;
}

export interface ReadOptions {
  offset: number;
  endBytes: number;
  /**
   * If set, an index or manifest is read only from nodes that have it as an image of this repository, such as
   * `docker.io/library/nginx`.
   */
  repository?: string;
  signal?: AbortSignal;
}
