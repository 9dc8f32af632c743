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

/** Name of the header that carries the {@linkcode MessageForm} of an agent's error. */
export const AGENT_ERROR_HEADER = "hypercore-agent-error";

/** What the message of a failed call consists of. */
export type MessageForm =
  | "whole" // Hypercore's own message, which names the failed action
  | "reason" // Hypercore's own reason, to which the caller adds the action
  | "foreign"; // the words of the connection or of the RPC library

/** Headers for a `ConnectError` whose message names the failed action. */
export const WHOLE_MESSAGE = { [AGENT_ERROR_HEADER]: "whole" } as const;

/** Name of the header that carries {@linkcode nodesOf} a failed call, as the keys of a query string. */
const NODES_HEADER = "hypercore-error-nodes";

const TAGS = [
  /** An image exists only for other CPU architectures. */
  "other-platform",
  /** The node that stores a backup has too little free space for it. */
  "backup-disk-full",
  /** A node has too little free space for the data of a new volume. */
  "volume-disk-full",
  /**
   * The node chosen for a workload has rejected it, because that node has started another workload since it
   * reported its free capacity.
   */
  "offer-outdated",
  /** Several replicas of a service would write to the same data, and the client has not consented. */
  "shared-writes",
  /** An earlier image would start on data that a later image has run on, and the client has not consented. */
  "later-data",
  /** A rollback would weaken a protection of a route, and the client has not consented. */
  "weaker-routes",
  /** A restore would lower a volume's `min_copies` for lack of room, and the client has not consented. */
  "lower-minimum",
  /** An image that no administrator has loaded would get host privileges, and the client has not consented. */
  "untrusted-image",
  /** A spawn has failed although the workload's program had started, so the program may have written data. */
  "failed-after-start",
  /** The offsite target cannot be used. The message can name its address. */
  "offsite-target",
  /** No node, or the policy, accepts a workload. The action names the workload, and the reason says why. */
  "unplaced",
  /** A node lacks, or does not allow, a path, device or privilege that a workload needs. */
  "host-access",
  /** A running call has ended because its token or login is no longer valid. */
  "access-lost",
  /** Another pull is writing the same blob. */
  "blob-locked",
] as const;

export type ErrorTag = typeof TAGS[number];

/** An error that may carry a tag, which identifies the exact cause. */
export interface Tagged {
  readonly tag?: ErrorTag;
  /** Names of the other nodes that have failed, refused or not answered. */
  readonly nodes?: readonly string[];
}

/**
 * Returns the tag of an error, or else the first tag in the error's chain of causes. For a failed API call,
 * this is the tag that the agent has sent.
 */
export function tagOf(error: unknown): ErrorTag | undefined {
  for (let cause = error; cause instanceof Error; cause = cause.cause) {
    const tag = cause instanceof ConnectError ? cause.metadata.get(ERROR_TAG_HEADER) : (cause as Tagged).tag;
    if (TAGS.includes(tag as ErrorTag)) return tag as ErrorTag;
  }
  return undefined;
}

/** Returns the `nodes` of an error and of its causes, including those that another agent has sent. */
export function nodesOf(error: unknown): string[] {
  if (!(error instanceof Error)) return [];
  const own = error instanceof ConnectError
    ? new URLSearchParams(error.metadata.get(NODES_HEADER) ?? "").keys()
    : (error as Tagged).nodes ?? [];
  return [...new Set([...own, ...nodesOf(error.cause)])];
}

/** Returns the form of a failed call's message. */
export function formOf({ metadata }: ConnectError): MessageForm {
  return metadata.get(AGENT_ERROR_HEADER) as MessageForm | null ?? "foreign";
}

/** Returns the headers with which an agent sends an error. */
export function errorHeaders(error: Error & { isWhole?: boolean }): Record<string, string> {
  const tag = tagOf(error);
  const nodes = nodesOf(error).map(encodeURIComponent).join("&");
  return {
    [AGENT_ERROR_HEADER]: error.isWhole ? "whole" : "reason",
    ...tag && { [ERROR_TAG_HEADER]: tag },
    ...nodes && { [NODES_HEADER]: nodes },
  };
}
