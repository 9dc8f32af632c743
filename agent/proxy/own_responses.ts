import type { Hono } from "hono/tiny";
import { type HttpError, REASON_PHRASES } from "./http_error.ts";
import { joinBytes, latin1Bytes } from "./http1/bytes.ts";
import { headerLines } from "./rules/header_rules.ts";

/**
 * Maximum number of characters of the Accept header that are parsed. This bounds the work that a rejected
 * request can cause.
 */
const MAX_ACCEPT_CHARS = 256;

/** A response that the proxy itself generates. */
export interface OwnResponse {
  status: HttpError["status"];
  headers: Headers;
  body: Uint8Array<ArrayBuffer>;
}

type App = Hono<{ Bindings: HttpError }>;

/**
 * The Hono app that renders the proxy's own responses. It is created on first use, so that workers start
 * without loading Hono.
 */
let app: Promise<App> | undefined;

/**
 * Renders an error page, a redirect or the response to an ACME challenge. `accept` is the request's Accept field: browsers get
 * HTML, other clients JSON.
 */
export async function ownResponse(reason: HttpError, accept: string): Promise<OwnResponse> {
  // Pass a synthetic `Request` to the renderer, because the client's own request may be too malformed to
  // convert to one.
  const request = new Request("http://proxy/", { headers: { accept: accept.slice(0, MAX_ACCEPT_CHARS) } });
  const response = await (await (app ??= createApp())).fetch(request, reason);
  const body = await response.bytes();
  for (const { name, value } of reason.headers) response.headers.set(name, value);
  response.headers.set("Content-Length", String(body.length));
  return { status: reason.status, headers: response.headers, body };
}

async function createApp(): Promise<App> {
  const [{ Hono }, { accepts }, { html }] = await Promise.all([
    import("hono/tiny"),
    import("hono/accepts"),
    import("hono/html"),
  ]);
  return new Hono<{ Bindings: HttpError }>().get("/", (c) => {
    const { status, message, location, retryAfterSeconds, details } = c.env;
    c.status(status);
    c.header("Cache-Control", "no-store");
    if (status === 200) return c.text(message);
    if (status === 401) c.header("WWW-Authenticate", 'Basic realm="Restricted", charset="UTF-8"');
    if (status === 429 || status === 503) c.header("Retry-After", String(retryAfterSeconds));
    if (location !== undefined) c.header("Location", location);
    const title = REASON_PHRASES[status];
    const json = "application/json";
    if (accepts(c, { header: "Accept", supports: [json, "text/html"], default: json }) === json) {
      const body = details ? { code: status, message, ...details } : { error: message, status, title };
      // The JSON ends with a line break, so that it displays well in a terminal.
      return c.body(`${JSON.stringify(body)}\n`, { headers: { "Content-Type": json } });
    }
    const heading = `${status} ${title}`;
    const advice = status >= 502 && status <= 504
      ? html`<p>This site is not available right now. Please try again later.</p>`
      : "";
    // deno-fmt-ignore
    return c.html(html`<!doctype html><html lang="en"><meta name="viewport" content="width=device-width"><title>${heading}</title><h1>${heading}</h1>${advice}<p>${message}</p></html>\n`);
  });
}

/** Encodes a response for HTTP/1.1. Field names are capitalized, as is customary in HTTP/1.1. */
export function encodeResponse(
  { status, headers, body }: OwnResponse,
  { isHead }: { isHead: boolean },
): Uint8Array {
  const lines = headerLines(Array.from(headers, ([name, value]) => ({ name, value })));
  const bytes = latin1Bytes(`HTTP/1.1 ${status} ${REASON_PHRASES[status]}\r\n${lines}\r\n`);
  return isHead ? bytes : joinBytes([bytes, body]);
}
