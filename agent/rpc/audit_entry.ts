import { Buffer } from "node:buffer";

/** Sink for audit log entries. */
export interface Audit {
  record(entry: NewEntry): void;
  /** Records a refused call. Identical refusals are aggregated into one entry. */
  refused(entry: NewEntry): void;
}

/** Entry of the audit log for a call. */
export interface AuditEntry {
  atMs: number;
  /**
   * Name of the client. `node/ID` if a node made the call on its own behalf, and `-` for rejected tokens and
   * for entries about trimming the log.
   */
  who: string;
  /** Id of the node that forwarded the client's call. */
  via?: string;
  /**
   * IP address of the caller; `gossip` for a gossip query from a node that runs the upstream Go
   * implementation.
   */
  from: string;
  /** Name of the method (see `callName`), or the HTTP path. */
  call: string;
  /** Id or name of the workload, volume or other object that the audited API call acts on. */
  object?: string;
  /**
   * Outcome of the call: `ok`, `started` (a stream that has not ended yet), `named` (the call gave an image a
   * name), an error code, `rate_limited`, or the HTTP status of a failed request.
   */
  result: string;
  /** Signature header of a signed command from another node; see `agent/trust/beacon/signed_command.ts`. */
  signed?: string;
  /** Number of identical calls that this audit log entry stands for. Absent if there was only one. */
  count?: number;
}

/** An audit entry without its timestamp, which the log adds. */
export type NewEntry = Omit<AuditEntry, "atMs">;

/** Maximum size of a text field of an entry in the audit log file, in bytes. Longer texts are truncated. */
export const MAX_AUDIT_TEXT = 160;

/** Value of {@linkcode AuditEntry.who} for entries without a client. */
export const NOBODY = "-";

/** Values of {@linkcode AuditEntry.result} for refused calls, by the cause. */
export const REFUSED = {
  token: "unauthenticated",
  role: "permission_denied",
  limit: "rate_limited",
} as const;

/** Value of {@linkcode AuditEntry.result} for a stream that has not ended yet. */
export const STARTED = "started";

/**
 * Value of {@linkcode AuditEntry.result} for an audit entry that records the naming of an image. One API call
 * can name many images, and gets one entry for each.
 */
export const NAMED = "named";

/** Value of {@linkcode AuditEntry.from} for gossip queries. */
export const GOSSIP = "gossip";

/** Returns a copy of an audit log entry without empty fields, and with overlong texts truncated. */
export function truncated(entry: NewEntry): NewEntry {
  const fields = Object.entries(entry).filter(([, value]) => value !== undefined && value !== "");
  return Object.fromEntries(
    fields.map(([name, value]) => [name, typeof value === "string" ? truncatedText(value) : value]),
  ) as NewEntry;
}

/** Formats an entry as a line of JSON. */
export function entryLine({ atMs, ...entry }: AuditEntry): string {
  return JSON.stringify({ at: new Date(atMs).toISOString(), ...entry });
}

/** Parses a line of the audit log. Returns undefined if the line is damaged. */
export function parseEntry(line: string): AuditEntry | undefined {
  try {
    const { at, ...entry } = JSON.parse(line);
    const atMs = Date.parse(at);
    const isValid = Number.isFinite(atMs) && typeof entry.who === "string" && typeof entry.call === "string";
    return isValid ? { atMs, ...entry } : undefined;
  } catch (error) {
    if (error instanceof SyntaxError || error instanceof TypeError) return undefined;
    throw error;
  }
}

/**
 * Returns the party and the group whose share of the audit log an entry uses. A full log is trimmed fairly:
 * first among parties, then among each party's groups (see `fairShare`).
 *
 * The party is normally the client. For a forwarded call it is the forwarding node, which could otherwise
 * invent client names to get a larger share.
 *
 * Each client has two groups. One has the results of the client's accepted calls, whose number is bounded by
 * the token's rate limit. The other has all remaining entries, such as refusals.
 */
export function accountOf({ who, via, from, result }: NewEntry): { party: string; group: string } {
  const group = [STARTED, NAMED, ...Object.values(REFUSED)].includes(result) ? `${who} other` : who;
  if (from === GOSSIP) return { party: GOSSIP, group: "" };
  return { party: via === undefined ? who : `node/${via}`, group };
}

function truncatedText(text: string): string {
  let kept = text.slice(0, MAX_AUDIT_TEXT);
  for (;;) {
    const excess = Buffer.byteLength(JSON.stringify(kept)) - '""'.length - MAX_AUDIT_TEXT;
    if (excess <= 0) return kept;
    // Cut off one character for every six bytes over the limit. A character takes at most six bytes in JSON,
    // so this never cuts off too much.
    kept = kept.slice(0, -Math.ceil(excess / 6));
  }
}
