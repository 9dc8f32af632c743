/** Label with the owner of a container's log, as {@linkcode formatLogOwner} returns it. It can be changed with `setLabels`. */
export const LOG_OWNER_LABEL = "hypercore.log-owner";

/** What a log belongs to, beyond the life of its container. */
export interface LogOwner {
  /** `APP/SERVICE.N` for a replica. Otherwise the name of the workload, or empty if it has none. */
  name: string;
  /** Hexadecimal digits that tell a replica's application from earlier ones of the same name; empty if unknown. */
  applicationId: string;
}

export const NO_OWNER: LogOwner = { name: "", applicationId: "" };

/** The lengths leave room for the rest of a file name. */
const OWNER = /^((?:[a-z0-9][a-z0-9-]{0,62}\+)?[A-Za-z0-9][A-Za-z0-9_.-]{0,68})(?:@([0-9a-f]{1,12}))?$/;

/** Returns an owner as a text that can be part of a file name, such as `shop+web.1@0123456789ab`. */
export function formatLogOwner({ name, applicationId }: LogOwner): string {
  return name.replace("/", "+") + (applicationId === "" ? "" : `@${applicationId}`);
}

/** Parses the result of {@linkcode formatLogOwner}. Returns {@linkcode NO_OWNER} for any other text. */
export function parseLogOwner(text = ""): LogOwner {
  const [, name, applicationId = ""] = OWNER.exec(text) ?? [];
  return name === undefined ? NO_OWNER : { name: name.replace("+", "/"), applicationId };
}

/** Returns the application of a log's owner; undefined if it is no replica. */
export function applicationOf({ name }: Pick<LogOwner, "name">): string | undefined {
  const slash = name.indexOf("/");
  return slash < 0 ? undefined : name.slice(0, slash);
}
