/**
 * Codes for the errors that callers handle in a special way. `RuntimeErrorCode` gives the kind of an error, and a tag its exact cause.
 * Tags reach other nodes and the command line in the response header {@linkcode ERROR_TAG_HEADER}.
 *
 * @module
 */
import { ConnectError } from "@connectrpc/connect";

/** Name of the header, or trailer, of a failed call that contains the error's tag. */
export const ERROR_TAG_HEADER = "hypercore-error-tag";

/**
 * Each tag, with the words by which 0.4.0 recognizes that error. 0.4.0 sends no tags and ignores them, so the messages must keep
 * these words for as long as a cluster can contain nodes of 0.4.0.
 */
const WORDS_OF_0_4_0 = {
  /** An image exists only for other CPU architectures. */
  "other-platform": /": it (has no variant for |is for \S+, this machine is )/,
  /** The node that stores a backup has too little free space for it. */
  "backup-disk-full": /the disk of the node is nearly full$/,
  /** A node has too little free space for the data of a new volume. */
  "volume-disk-full": / (is|are) free/,
  /** A node has started another workload since it made its offer. */
  "offer-outdated": /Cannot take the workload: another one has just started here/,
};

export type ErrorTag = keyof typeof WORDS_OF_0_4_0;

/** An error that names its exact cause. */
export interface Tagged {
  readonly tag?: ErrorTag;
}

/** Returns the tag of an error, or of the first of its causes that has one. The error of a call has the tag that the agent has sent. */
export function tagOf(error: unknown): ErrorTag | undefined {
  for (let cause = error; cause instanceof Error; cause = cause.cause) {
    const tag = cause instanceof ConnectError ? cause.metadata.get(ERROR_TAG_HEADER) : (cause as Tagged).tag;
    if (typeof tag === "string" && Object.hasOwn(WORDS_OF_0_4_0, tag)) return tag as ErrorTag;
  }
  return undefined;
}

/** Reports whether an error has this tag, or is the untagged error that 0.4.0 sends for the same cause. */
export function hasTag(error: unknown, tag: ErrorTag): boolean {
  const found = tagOf(error);
  if (found !== undefined) return found === tag;
  return error instanceof Error && WORDS_OF_0_4_0[tag].test(error.message);
}
