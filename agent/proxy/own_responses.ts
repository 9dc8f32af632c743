import { latin1, latin1Bytes } from "./http1/bytes.ts";
import { type HttpError, type OwnStatus, REASON_PHRASES } from "./http_error.ts";

/** Body and media type of an error response of the proxy itself. */
export interface ErrorPage {
  contentType: string;
  body: string;
}

/**
 * Renders the body of an error response: HTML for clients that accept it, such as browsers, and JSON for others. The caller must
 * have validated any external text in `reason`, such as a host name.
 */
export function errorPage(status: OwnStatus, reason: string, accept: string): ErrorPage {
  if (status === 200) return { contentType: "text/plain", body: reason };
  const title = REASON_PHRASES[status];
  if (!/\btext\/html\b/i.test(accept)) {
    return { contentType: "application/json", body: JSON.stringify({ error: reason, status, title }) + "\n" };
  }
  const text = escapeHtml(`${status} ${title}`);
  return {
    contentType: "text/html; charset=utf-8",
    body: `<!doctype html><html lang="en"><title>${text}</title><h1>${text}</h1><p>${
      escapeHtml(reason)
    }</p></html>\n`,
  };
}

/** Encodes an error as a complete HTTP/1.1 response with an {@linkcode errorPage}. */
export function errorAnswer(
  { status, message, hop, retryAfterSeconds, location }: HttpError,
  options: { accept: string; isHop: boolean; isHead: boolean; close: boolean },
): Uint8Array {
  const { contentType, body } = errorPage(status, message, options.accept);
  const head = `HTTP/1.1 ${status} ${REASON_PHRASES[status]}\r\nContent-Type: ${contentType}\r\n` +
    `Content-Length: ${body.length}\r\nCache-Control: no-store\r\n` +
    (options.isHop && hop ? `Hypercore-Hop: ${hop}\r\n` : "") +
    (status === 503 ? `Retry-After: ${retryAfterSeconds}\r\n` : "") +
    (location === undefined ? "" : `Location: ${location}\r\n`) +
    (options.close ? "Connection: close\r\n\r\n" : "\r\n");
  return latin1Bytes(options.isHead ? head : head + body);
}

function escapeHtml(text: string): string {
  return text.replace(/[&<>"']/g, (char) => `&#${char.charCodeAt(0)};`);
}

/** Returns the value of the Accept field in a request head that ends at `end`; empty if absent. */
export function acceptField(buffer: Uint8Array, end: number, start = 0): string {
  return /\r\naccept:[ \t]*([^\r]*)/i.exec(latin1(buffer, start, end))?.[1] ?? "";
}
