import { latin1 } from "../http1/bytes.ts";
import type { RequestHead } from "../http1/head.ts";

/** Number of characters at which a batch of access log lines is sent to the main thread immediately. */
const BATCH_CHARS = 65_536;
/** Maximum time for which access log entries wait to be sent in a batch that is not full, in milliseconds. */
const BATCH_MS = 1_000;
/** Maximum length of a field, characters; longer fields are truncated. */
const MAX_FIELD_CHARS = 2_048;
/** The header field that gives a workload the id under which its request is logged. */
export const REQUEST_ID = "x-request-id";
const MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

export interface AccessLogOptions {
  /** Whether to log the query strings of requests and referers, which can contain secrets. */
  hasQueries: boolean;
}

/** Properties of a request for the access log. */
export interface LoggedRequest {
  clientAddress: string;
  host: string;
  method: string;
  target: string;
  protocol: string;
  referer: string;
  userAgent: string;
  /** The request id that the client, or a proxy in front of this one, has sent. */
  givenId?: string;
}

/** Properties of a response for the access log. */
export interface LoggedResponse {
  hostPort: number;
  status: number;
  /** Bytes sent to the client. Includes the response head for HTTP/1, but only the body for HTTP/2. */
  bytes: number;
  durationMs: number;
  waitedMs: number;
  /** `APPLICATION/SERVICE.N`, or the id of a workload; empty if the request was sent to none. */
  replica: string;
  id: string;
  cause: string;
}

/** Formats the access log of a worker, and sends it in batches to the main thread, which writes the file. */
export class AccessLog {
  readonly #options: AccessLogOptions;
  readonly #post: (lines: string) => void;
  #lines = "";
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(options: AccessLogOptions, post: (lines: string) => void) {
    this.#options = options;
    this.#post = post;
  }

  add(request: LoggedRequest, response: LoggedResponse): void {
    this.#lines += accessLine(request, response, { ...this.#options, nowMs: Date.now() });
    if (this.#lines.length >= BATCH_CHARS) this.flush();
    else this.#timer ??= setTimeout(() => this.flush(), BATCH_MS);
  }

  flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (this.#lines !== "") this.#post(this.#lines);
    this.#lines = "";
  }
}

/** Formats a log entry as a line in Apache's `vhost_combined` format, which log analyzers support, followed by further fields. */
export function accessLine(
  { clientAddress, host, method, target, protocol, referer, userAgent }: LoggedRequest,
  { hostPort, status, bytes, durationMs, waitedMs, replica, id, cause }: LoggedResponse,
  { hasQueries, nowMs }: AccessLogOptions & { nowMs: number },
): string {
  const shown = (text: string) => escape(hasQueries ? text : withoutQuery(text));
  const name = escape(host.replace(/:\d+$/, "")).replaceAll(" ", "") || "-";
  const line = `${escape(method)} ${shown(target)} ${protocol}`;
  return `${name}:${hostPort} ${clientAddress} - - [${formatTime(nowMs)}] "${line}" ${status} ${bytes} ` +
    `"${shown(referer) || "-"}" "${
      escape(userAgent) || "-"
    }" duration_ms=${durationMs} waited_ms=${waitedMs} ` +
    `replica="${replica}" id="${escape(id)}" cause="${escape(cause)}"\n`;
}

export function withoutQuery(url: string): string {
  return url.replace(/[?#].*/s, "");
}

/**
 * Extracts the logged fields of a request head. Leaves `clientAddress` empty for the caller to set, because
 * behind a proxy the client's address differs from the connection's peer address.
 */
export function loggedRequest(head: RequestHead, buffer: Uint8Array): LoggedRequest {
  const fields = { referer: "", "user-agent": "" };
  for (let i = 0; i < head.count; i++) {
    const name = latin1(buffer, head.nameStart(i), head.nameEnd(i), true);
    if (name === "referer" || name === "user-agent") {
      fields[name] = latin1(buffer, head.valueStart(i), head.valueEnd(i));
    }
  }
  return {
    clientAddress: "",
    host: latin1(buffer, head.hostStart, head.hostEnd),
    method: latin1(buffer, head.methodStart, head.methodEnd),
    target: latin1(buffer, head.targetStart, head.targetEnd),
    protocol: `HTTP/1.${head.minor}`,
    referer: fields.referer,
    userAgent: fields["user-agent"],
    givenId: head.find(buffer, REQUEST_ID),
  };
}

/**
 * Truncates a field of an access log line, and escapes all characters that could end the field or the line.
 */
function escape(text: string): string {
  return escapeBytes(text.slice(0, MAX_FIELD_CHARS).replace(/["\\]/g, "\\$&"));
}

/** Replaces each character that is not printable ASCII by `\xNN`. */
export function escapeBytes(text: string): string {
  return text.replace(/[^\x20-\x7e]/g, (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, "0")}`);
}

/** Formats a time as in "24/Dec/2026:13:55:36 +0000". */
function formatTime(ms: number): string {
  const [date, time] = new Date(ms).toISOString().split("T");
  const [year, month, day] = date.split("-");
  return `${day}/${MONTHS[Number(month) - 1]}/${year}:${time.slice(0, 8)} +0000`;
}
