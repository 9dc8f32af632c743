/**
 * Error tags: identifiers for the errors that callers handle specially. `RuntimeErrorCode` gives the general
 * kind of an error, and a tag gives the exact cause. Tags reach other nodes and the CLI in the response
 * header {@linkcode ERROR_TAG_HEADER}.
 *
 * @module
 */
import { ConnectError } from "@connectrpc/connect";

/** Name of the response header or trailer that carries the error tag of a failed call. */
export const ERROR_TAG_HEADER = "hypercore-error-tag";

/**
 * Maps each error tag to the message pattern by which version 0.4.0 recognizes that error. Version 0.4.0
 * neither sends nor reads tags, so the messages must keep matching as long as a cluster can contain such
 * nodes.
 */
const WORDS_OF_0_4_0 = {
  /** An image exists only for other CPU architectures. */
  "other-platform": /": it (has no variant for |is for \S+, this machine is )/,
  /** The node that stores a backup has too little free space for it. */
  "backup-disk-full": /the disk of the node is nearly full$/,
  /** A node has too little free space for the data of a new volume. */
  "volume-disk-full": / (is|are) free/,
  /**
   * The node chosen for a workload has rejected it, because that node has started another workload since it
   * reported its free capacity.
   */
  "offer-outdated": /Cannot take the workload: another one has just started here/,
};

/** The tags of errors that version 0.4.0 does not have. */
const LATER_TAGS = [
  /** Several replicas of a service would write to the same data, and the client has not consented. */
  "shared-writes",
  /** An earlier image would start on data that a later image has run on, and the client has not consented. */
  "later-data",
  /** A rollback would weaken a protection of a route, and the client has not consented. */
  "weaker-routes",
  /** An image that no administrator has loaded would get host privileges, and the client has not consented. */
  "untrusted-image",
  /** A spawn has failed although the workload's program had started, so the program may have written data. */
  "failed-after-start",
  /** The offsite target cannot be used. The message can name its address. */
  "offsite-target",
] as const;

export type ErrorTag = keyof typeof WORDS_OF_0_4_0 | typeof LATER_TAGS[number];

const TAGS: readonly unknown[] = [...Object.keys(WORDS_OF_0_4_0), ...LATER_TAGS];

/** An error that may carry a tag, which identifies the exact cause. */
export interface Tagged {
  readonly tag?: ErrorTag;
}

/**
 * Returns the tag of an error, or else the first tag in the error's chain of causes. For a failed API call,
 * this is the tag that the agent has sent.
 */
export function tagOf(error: unknown): ErrorTag | undefined {
  for (let cause = error; cause instanceof Error; cause = cause.cause) {
    const tag = cause instanceof ConnectError ? cause.metadata.get(ERROR_TAG_HEADER) : (cause as Tagged).tag;
    if (TAGS.includes(tag)) return tag as ErrorTag;
  }
  return undefined;
}

/** Reports whether an error has this tag, or is the untagged error that 0.4.0 sends for the same cause. */
export function hasTag(error: unknown, tag: keyof typeof WORDS_OF_0_4_0): boolean {
  const found = tagOf(error);
  if (found !== undefined) return found === tag;
  return error instanceof Error && WORDS_OF_0_4_0[tag].test(error.message);
}
