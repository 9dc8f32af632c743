import type { Header } from "./rules/path_rule.ts";

/** Reason phrases of the proxy's own responses (RFC 9110 §15). Loading them from `node:http` would delay the start of workers. */
export const REASON_PHRASES = {
  200: "OK",
  301: "Moved Permanently",
  302: "Found",
  307: "Temporary Redirect",
  308: "Permanent Redirect",
  400: "Bad Request",
  401: "Unauthorized",
  403: "Forbidden",
  404: "Not Found",
  405: "Method Not Allowed",
  408: "Request Timeout",
  413: "Payload Too Large",
  414: "URI Too Long",
  417: "Expectation Failed",
  421: "Misdirected Request",
  429: "Too Many Requests",
  431: "Request Header Fields Too Large",
  501: "Not Implemented",
  502: "Bad Gateway",
  503: "Service Unavailable",
  504: "Gateway Timeout",
  505: "HTTP Version Not Supported",
} as const;

/** Status of a response that the proxy itself generates. */
export type OwnStatus = keyof typeof REASON_PHRASES;

/**
 * Reason why a node refused a request that another node forwarded. It is sent in the `Hypercore-Hop` header
 * of the response.
 *
 * - `closed`: the workload refuses connections to its port.
 * - `dropped`: the workload received a safe request, and closed the connection without a response.
 * - `asleep`: the workload cannot be woken.
 * - `busy`: the workload is waking, starting or stopping, and the request must wait on the node that the
 *   client connected to.
 * - `protected`: the forwarding node applied a different password or allow list than this node has for the
 *   route.
 * - `no-sandbox`: no sandbox with previews has the id in the host name.
 */
export type HopRefusal =
  | "not-here"
  | "unreachable"
  | "closed"
  | "dropped"
  | "asleep"
  | "busy"
  | "protected"
  | "no-sandbox";

/** Describes why a failed request may succeed on a retry, and which workload the request waits for. */
export interface Retry {
  hostPort: number;
  /** Id of the workload or service. */
  workload: string;
  /**
   * Why the attempt failed:
   *
   * - `switching`: the workload is temporarily unavailable. Either the routes say so, or the target node is
   *   unreachable, has different routes, or is still starting the workload.
   * - `rerouted`: the routes have changed during the attempt.
   * - `refused`: the workload refused the request. This may be permanent, unless the container has just
   *   exited and the routes are not updated yet.
   */
  reason: "switching" | "rerouted" | "refused";
  /** Whether the workload received the request, and closed the connection without a response. */
  wasDropped?: boolean;
  /**
   * Whether the workload is known to speak HTTP/2. If so, the whole client connection waits for the workload,
   * rather than each stream.
   */
  isHttp2?: boolean;
}

export interface HttpErrorOptions extends ErrorOptions {
  /** Value of Retry-After for status 429 and 503, seconds; 1 by default. */
  retryAfterSeconds?: number;
  /** Reason that is reported to the node that forwarded the request. It allows that node to try another upstream. */
  hop?: HopRefusal;
  /** Value of Location for a redirect. */
  location?: string;
  retry?: Retry;
  workload?: string;
  /** Makes the JSON body that of E2B's errors, with these fields besides `code` and `message`. */
  details?: object;
}

/**
 * Response that the proxy itself generates instead of forwarding one, usually because the request is invalid or cannot be forwarded.
 * The message is the reason shown to the client; with status 200, it is the response body.
 */
export class HttpError extends Error {
  override readonly name = "HttpError";
  readonly hop?: HopRefusal;
  readonly retryAfterSeconds: number;
  readonly location?: string;
  readonly details?: object;
  /**
   * Set if the failed HTTP request may wait and be retried. A retry is possible only if the request has had
   * no effect, and no part of its body was lost.
   */
  retry?: Retry;
  /** Id of the workload or service on whose behalf the proxy responds; absent if the request matches none. */
  workload?: string;
  /** Header fields that the matching routing rule adds to this error's response. */
  headers: readonly Header[] = [];

  constructor(readonly status: OwnStatus, reason: string, options: HttpErrorOptions = {}) {
    super(reason, options);
    this.retryAfterSeconds = options.retryAfterSeconds ?? 1;
    this.location = options.location;
    this.details = options.details;
    this.hop = options.hop;
    this.retry = options.retry;
    this.workload = options.workload;
  }

  /** Sets {@linkcode headers}, and returns this error. */
  with(headers: readonly Header[]): this {
    this.headers = headers;
    return this;
  }
}

/**
 * Thrown if the workload has certainly not received a request, or if another node reports a {@linkcode
 * HopRefusal}. Another upstream may then be tried, regardless of the HTTP method.
 */
export class Undelivered extends HttpError {
  constructor(status: OwnStatus, reason: string, options: HttpErrorOptions = {}) {
    super(status, reason, { hop: "unreachable", ...options });
  }
}

/** Returns the error for the client if the proxy cannot parse a workload's response. */
export function malformed(cause: HttpError): HttpError {
  return new HttpError(502, `the workload's response is malformed: ${cause.message}`, { cause });
}

/** Returns the error for a request whose route was replaced before it could be sent. */
export function rerouted(hostPort: number, workload: string): Undelivered {
  const retry = { hostPort, workload, reason: "rerouted" } as const;
  return new Undelivered(503, "the workload's routes have just changed", { hop: "not-here", retry });
}
