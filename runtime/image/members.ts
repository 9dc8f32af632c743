/** Options of {@linkcode ImageMembers.find}. */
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

/** Blobs of an image on other nodes. */
export interface MemberBlobs {
  /** Reports whether any other node has the complete blob. */
  has(digest: string): boolean;
  /**
   * Streams a blob from `offset` on, at most up to `endBytes`. Ends early if no node can send the rest. The data is not verified.
   * Throws only if the signal aborts.
   */
  read(digest: string, options: ReadOptions): AsyncIterable<Uint8Array>;
}

/** Options of {@linkcode MemberBlobs.read}. */
export interface ReadOptions {
  offset: number;
  endBytes: number;
  /** Reads an index or manifest only from nodes on which it is an image of this repository, such as `docker.io/library/nginx`. */
  repository?: string;
  signal?: AbortSignal;
}
