import { editLines, replacing } from "../rules/header_rules.ts";
import type { Header } from "../rules/path_rule.ts";
import { COLON, latin1, putBytes, putText } from "./bytes.ts";
import { Field, type RequestHead, type ResponseHead, type Trailers } from "./head.ts";

/**
 * Maximum number of bytes that rewriting adds to a message head, not counting the `X-Forwarded-*` and similar
 * fields. Includes the CR that is added to each line with a bare LF.
 */
export const REWRITE_SLACK_BYTES = 512;

/** Properties of the client and its connection that are forwarded to the upstream. */
export interface Origin {
  clientAddress: string;
  scheme: "http" | "https";
  /** Port that the client connected to. */
  port: number;
  /** Host that the client requested, as reported by a trusted proxy. If absent, the Host field applies. */
  host?: string;
  /**
   * `X-Forwarded-*` fields that a rule sets, or removes if the value is empty. They are only passed to the
   * workload, and no proxy acts on them.
   */
  overrides?: readonly Header[];
}

/**
 * Returns the `X-Forwarded-*`, `X-Real-IP` and `Forwarded` (RFC 7239) lines that describe a client. The
 * values need no escaping, because the host was validated and contains no quotes or control characters.
 */
export function forwardingFields(origin: Origin, host: string): string {
  const { clientAddress, scheme, port, overrides = [] } = origin;
  const asked = origin.host ?? host;
  const node = clientAddress.includes(":") ? `"[${clientAddress}]"` : clientAddress;
  const lines = `X-Real-IP: ${clientAddress}\r\n` +
    `X-Forwarded-For: ${clientAddress}\r\nX-Forwarded-Host: ${asked}\r\nX-Forwarded-Port: ${port}\r\n` +
    `X-Forwarded-Proto: ${scheme}\r\nForwarded: for=${node};host="${asked}";proto=${scheme}\r\n`;
  if (overrides.length === 0) return lines;
  return editLines(lines, replacing(overrides));
}

/**
 * Writes the request head for the upstream into `out`, which must be large enough. Returns the number of
 * bytes written. `options.target`, if set, replaces the request target. `options.requestId`, unless
 * empty, is added as `X-Request-Id`.
 */
export function rewriteRequest(
  out: Uint8Array,
  buffer: Uint8Array,
  head: RequestHead,
  options: { forwarding: Uint8Array; upgrade: boolean; target?: string; requestId?: string },
): number {
  let at = putBytes(out, 0, buffer, head.methodStart, head.methodEnd);
  out[at++] = 32;
  if (options.target === undefined && head.isAbsoluteForm && buffer[head.targetStart] !== 47) {
    // Absolute-form target without a path. For OPTIONS, it is sent as `*`, which denotes the whole server (RFC 9112 §3.2.4).
    const isOptions = head.targetStart === head.targetEnd &&
      latin1(buffer, head.methodStart, head.methodEnd) === "OPTIONS";
    out[at++] = isOptions ? 42 : 47;
  }
  at = options.target === undefined
    ? putBytes(out, at, buffer, head.targetStart, head.targetEnd)
    : putText(out, at, options.target);
  at = putText(out, at, " HTTP/1.1\r\n");
  if (head.isAbsoluteForm) {
    at = putText(out, at, "Host: ");
    at = putBytes(out, at, buffer, head.hostStart, head.hostEnd);
    at = putText(out, at, "\r\n");
  }
  let runStart = 0;
  let runEnd = 0;
  for (let i = 0; i < head.count; i++) {
    if (!keepsRequestField(head, i)) continue;
    if (runEnd !== head.nameStart(i)) {
      at = putBytes(out, at, buffer, runStart, runEnd);
      runStart = head.nameStart(i);
    }
    runEnd = lineEnd(buffer, head.valueEnd(i));
  }
  at = putBytes(out, at, buffer, runStart, runEnd);
  if (options.requestId) {
    at = putText(out, putText(out, putText(out, at, "X-Request-Id: "), options.requestId), "\r\n");
  }
  head.forwardingAt = at;
  out.set(options.forwarding, at);
  at += options.forwarding.length;
  const te = head.acceptsTrailers;
  if (te) at = putText(out, at, "TE: trailers\r\n");
  if (options.upgrade) at = putText(out, at, te ? "Connection: Upgrade, TE\r\n" : "Connection: Upgrade\r\n");
  else if (te) at = putText(out, at, "Connection: TE\r\n");
  return putText(out, at, "\r\n");

  function keepsRequestField(head: RequestHead, i: number): boolean {
    switch (head.kind(i)) {
      case Field.Other:
      case Field.ContentLength:
      case Field.TransferEncoding:
        return true;
      case Field.Host:
        return !head.isAbsoluteForm;
      case Field.Expect:
        return head.minor === 1;
      case Field.Upgrade:
        return options.upgrade;
      default:
        return false;
    }
  }
}

/**
 * Writes the response head for the client into `out`, which must be large enough. Returns the number of bytes
 * written.
 */
export function rewriteResponse(
  out: Uint8Array,
  buffer: Uint8Array,
  head: ResponseHead,
  options: {
    framing: "keep" | "none" | "chunk" | "close";
    connection: "" | "close" | "Upgrade";
    /** HTTP header lines to add to the response. By default, none are added. */
    fields?: string;
  },
): number {
  let at = putText(out, 0, "HTTP/1.1 ");
  at = putText(out, at, String(head.status));
  out[at++] = 32;
  at = putBytes(out, at, buffer, head.reasonStart, head.reasonEnd);
  at = putText(out, at, "\r\n");
  let runStart = 0;
  let runEnd = 0;
  for (let i = 0; i < head.count; i++) {
    const kind = head.kind(i);
    const isFraming = kind === Field.ContentLength || kind === Field.TransferEncoding;
    const keep = kind === Field.Other || kind === Field.Forwarding || kind === Field.Expect ||
      kind === Field.Host ||
      (isFraming && options.framing === "keep") ||
      (kind === Field.Upgrade && options.connection === "Upgrade");
    if (!keep) continue;
    if (head.isIrregular) {
      at = putBytes(out, at, buffer, head.nameStart(i), head.nameEnd(i));
      out[at++] = COLON;
      at = putBytes(out, at, buffer, head.valueStart(i), head.valueEnd(i));
      at = putText(out, at, "\r\n");
      continue;
    }
    if (runEnd !== head.nameStart(i)) {
      at = putBytes(out, at, buffer, runStart, runEnd);
      runStart = head.nameStart(i);
    }
    runEnd = lineEnd(buffer, head.valueEnd(i));
  }
  at = putBytes(out, at, buffer, runStart, runEnd);
  if (options.framing === "chunk") at = putText(out, at, "Transfer-Encoding: chunked\r\n");
  if (options.connection !== "") at = putText(out, at, `Connection: ${options.connection}\r\n`);
  if (options.fields) at = putText(out, at, options.fields);
  return putText(out, at, "\r\n");
}

/**
 * Names of fields that are not allowed in trailers (RFC 9110 §6.5.1). Lists only fields of the kind `Field.Other`, because all
 * other kinds are excluded anyway.
 */
const FORBIDDEN_TRAILERS = new Set([
  "authorization",
  "set-cookie",
  "content-encoding",
  "content-type",
  "content-range",
  "trailer",
]);

/** Returns the trailers that may be forwarded, with names in their original case. */
export function allowedTrailers(buffer: Uint8Array, trailers: Trailers): [name: string, value: string][] {
  const allowed: [string, string][] = [];
  for (let i = 0; i < trailers.count; i++) {
    const name = latin1(buffer, trailers.nameStart(i), trailers.nameEnd(i));
    if (trailers.kind(i) !== Field.Other || FORBIDDEN_TRAILERS.has(name.toLowerCase())) continue;
    allowed.push([name, latin1(buffer, trailers.valueStart(i), trailers.valueEnd(i))]);
  }
  return allowed;
}

/** Returns the offset after the line that contains offset `at`, including its line feed. */
function lineEnd(buffer: Uint8Array, at: number): number {
  while (at < buffer.length && buffer[at] !== 10) at++;
  return at + 1;
}
