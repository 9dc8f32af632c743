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
 * Reason why a node refused a request that another node forwarded; sent in the `Hypercore-Hop` header of the response.
 *
 * - `closed`: the workload refuses connections to its port.
 * - `dropped`: the workload got a safe request, and closed the connection without a response.
 * - `asleep`: the workload cannot be woken.
 * - `busy`: the workload is waking, starting or stopping, and the request must wait on its client's node.
 * - `protected`: the request was admitted under other protections than the node knows.
 */
export type HopRefusal = "not-here" | "unreachable" | "closed" | "dropped" | "asleep" | "busy" | "protected";

/** Why a failed request may succeed later, and what it waits for. */
export interface Retry {
  hostPort: number;
  /** Id of the workload or service. */
  workload: string;
  /**
   * - `switching`: the routes say so, or the node in them is unreachable, disagrees, or is starting the workload.
   * - `rerouted`: the routes have changed during the attempt.
   * - `refused`: the failure may last, unless the container has just ended and the routes do not say so yet.
   */
  reason: "switching" | "rerouted" | "refused";
  /** Whether the workload got the request, and closed the connection without a response. */
  wasDropped?: boolean;
  /** Whether the workload is known to speak HTTP/2, so that a connection waits for it instead of its streams. */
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
  /** Set if the request may wait for another attempt: it has had no effect, and no part of its body is lost. */
  retry?: Retry;
  /** Fields that the request's rule adds to the response. */
  headers: readonly Header[] = [];

  constructor(readonly status: OwnStatus, reason: string, options: HttpErrorOptions = {}) {
    super(reason, options);
    this.retryAfterSeconds = options.retryAfterSeconds ?? 1;
    this.location = options.location;
    this.hop = options.hop;
    this.retry = options.retry;
  }

  /** Sets {@linkcode headers}, and returns this error. */
  with(headers: readonly Header[]): this {
    this.headers = headers;
    return this;
  }
}

/**
 * Thrown if the workload has certainly not got a request, or if another node reports a {@linkcode HopRefusal}. Another upstream
 * may then be tried, regardless of the method.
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
