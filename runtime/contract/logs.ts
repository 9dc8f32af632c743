/**
 * Container label that names the replica or workload to which the container's log belongs, in the format of
 * {@linkcode formatLogOwner}. It can be changed with `setLabels`.
 */
export const LOG_OWNER_LABEL = "hypercore.log-owner";

/**
 * The replica or workload that a log belongs to. Unlike the container id, this stays meaningful after the
 * container is removed.
 */
export interface LogOwner {
  /** `APP/SERVICE.N` for a replica. Otherwise the name of the workload, or empty if it has none. */
  name: string;
  /**
   * Hexadecimal id that distinguishes a replica's application from earlier applications of the same name;
   * empty if unknown.
   */
  applicationId: string;
}

export const NO_OWNER: LogOwner = { name: "", applicationId: "" };

/**
 * Matches the part of a log's file name that says which replica or workload the log belongs to, such as
 * `shop+web.1@0123456789ab`. The length limits leave enough space for the other parts of the file name.
 */
const OWNER = /^((?:[a-z0-9][a-z0-9-]{0,62}\+)?[A-Za-z0-9][A-Za-z0-9_.-]{0,68})(?:@([0-9a-f]{1,12}))?$/;

/**
 * Encodes the replica or workload that a log belongs to as text for a file name, such as
 * `shop+web.1@0123456789ab`.
 */
export function formatLogOwner({ name, applicationId }: LogOwner): string {
  return name.replace("/", "+") + (applicationId === "" ? "" : `@${applicationId}`);
}

/** Parses the result of {@linkcode formatLogOwner}. Returns {@linkcode NO_OWNER} for any other text. */
export function parseLogOwner(text = ""): LogOwner {
  const [, name, applicationId = ""] = OWNER.exec(text) ?? [];
  return name === undefined ? NO_OWNER : { name: name.replace("+", "/"), applicationId };
}

/**
 * Returns the name of the application to which a log's owner belongs, or undefined if the owner is not a
 * replica.
 */
export function applicationOf({ name }: Pick<LogOwner, "name">): string | undefined {
  const slash = name.indexOf("/");
  return slash < 0 ? undefined : name.slice(0, slash);
}

/** Size limits of a container's log. */
export interface LogLimits {
  /**
   * Equivalent of the maximum file size in conventional log rotation, in bytes. The log is trimmed when it reaches `maxBytes *
   * (maxFiles + 1)`.
   */
  maxBytes: number;
  /**
   * Equivalent of the number of rotated files in conventional log rotation. Trimming keeps the last `maxBytes * maxFiles` bytes, or
   * `maxBytes / 2` if `maxFiles` is 0.
   */
  maxFiles: number;
}
