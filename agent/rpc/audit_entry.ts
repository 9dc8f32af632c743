import { Buffer } from "node:buffer";

/** Sink for audit log entries. */
export interface Audit {
  record(entry: NewEntry): void;
  /** Records a refused call. Equal ones are aggregated. */
  refused(entry: NewEntry): void;
}

/** Entry of the audit log for a call. */
export interface AuditEntry {
  atMs: number;
  /** Name of the client; `node/ID` if a node made the call on its own behalf; `-` for refused tokens and trims. */
  who: string;
  /** Id of the node that forwarded the client's call. */
  via?: string;
  /** IP address of the caller; `gossip` for a gossip query from a node that runs the original Go implementation. */
  from: string;
  /** Method, see `callName`, or HTTP path. */
  call: string;
  /** Id or name of the workload, volume or other object of the call. */
  object?: string;
  /** `ok`, `started`, `named`, an error code, `rate_limited`, or the HTTP status of a failed request. */
  result: string;
  /** Signature header of a signed command from another node; see `agent/trust/beacon/signed_command.ts`. */
  signed?: string;
  /** Number of identical calls that the entry aggregates, if more than one. */
  count?: number;
}

/** An entry before it gets its time. */
export type NewEntry = Omit<AuditEntry, "atMs">;

/** Maximum size of a text field of an entry in the file, bytes. Longer texts are truncated. */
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

/** Value of {@linkcode AuditEntry.result} for a name that a call has given to an image. One call can give many. */
export const NAMED = "named";

/** Value of {@linkcode AuditEntry.from} for gossip queries. */
export const GOSSIP = "gossip";

/** Returns an entry without empty texts, and with the others truncated. */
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
 * Returns to whom an entry is attributed when a full log is trimmed (see `fairShare`). The party is the client or, for a forwarded
 * call, the forwarding node, which could invent names of clients to get a larger share. Within a party, each client has one group for
 * the results of its accepted calls, of which the limits of a token allow few, and one for the other entries.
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
    // A character takes up to six bytes in JSON.
    kept = kept.slice(0, -Math.ceil(excess / 6));
  }
}
