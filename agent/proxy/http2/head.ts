import { type LoggedRequest, REQUEST_ID } from "../telemetry/access_log.ts";
import { type Authority, parseAuthority } from "../routing/authority.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";
import { latin1, latin1Bytes, TARGET, TOKEN } from "../http1/bytes.ts";
import { reportedOrigin } from "../routing/forwarded.ts";
import { type HopField, hopLine } from "../hop/protocol.ts";
import { HOP_FIELD } from "../http1/fields.ts";
import { Field, type ResponseHead } from "../http1/head.ts";
import { forwardingFields } from "../http1/rewrite.ts";
import { isGrpc } from "./grpc_status.ts";
import { HttpError } from "../http_error.ts";
import { type ChosenRoute, stick } from "../routing/replica_set.ts";
import { workloadOf } from "../routing/route_table.ts";
import { type Admission, admit } from "../rules/admission.ts";
import { editLines, type HeaderEdits } from "../rules/header_rules.ts";
import { checkPrivateName } from "../rules/private_names.ts";
import type { Upstream } from "../types.ts";

/**
 * Header fields that are not forwarded: fields that HTTP/2 does not allow (RFC 9113 §8.2.2), hop-by-hop
 * fields, and fields that the proxy sets itself.
 */
const DROPPED = new Set([
  "connection",
  "keep-alive",
  "proxy-connection",
  "transfer-encoding",
  "upgrade",
  "te",
  "trailer",
  "host",
  "content-length",
  "http2-settings",
  "proxy-authenticate",
  "proxy-authorization",
  "expect",
  HOP_FIELD,
]);

/** A routed HTTP/2 request, ready to be sent to the upstream as HTTP/1.1. */
export interface RoutedRequest {
  route: ChosenRoute;
  currentRoute(): ChosenRoute | undefined;
  /** IP address of the client. */
  client: string;
  /** Content-Length; -1 if absent. */
  contentLength: number;
  /** Strict-Transport-Security value for the response; undefined to add none. A value that the workload sends takes precedence. */
  transportSecurity?: string;
  responseEdits?: HeaderEdits;
  /**
   * Returns the HTTP/1.1 request head for an upstream of a route. `body` is the body's length in bytes, or `chunked`; undefined if
   * there is no body.
   */
  head(upstream: Upstream, route: ChosenRoute, body: number | "chunked" | undefined): Uint8Array;
}

/**
 * Validates and routes an HTTP/2 request. Adds `requestId` unless the request has an id. Returns a promise if the host name has rules. Throws {@linkcode
 * HttpError} with status 400, 404, 413, 414, 421, 431, 501 or 503, and the errors of {@linkcode admit}.
 */
export function routeRequest(
  request: Request,
  { context, client }: { context: WorkerContext; client: ClientInfo },
  requestId: string,
): RoutedRequest | Promise<RoutedRequest> {
  const { limits, routes } = context;
  const { method, headers } = request;
  const { authority: host, path } = splitUrl(request.url);
  if (!isEach(method, TOKEN) || !isEach(path, TARGET)) throw new HttpError(400, "malformed request");
  if (method.length + path.length > limits.maxRequestLineBytes) {
    throw new HttpError(414, `the request line is longer than ${limits.maxRequestLineBytes} bytes`);
  }
  const fields = fieldLines(headers, limits.maxHeaders, requestId);
  const authority = parseAuthority(host);
  const hostField = headers.get("host");
  if (hostField !== null && hostField.toLowerCase() !== host.toLowerCase()) {
    throw new HttpError(400, "Host and :authority differ");
  }
  if (context.sites.mayAnswer(client)) {
    const { scheme } = requestOrigin(headers, host, { context, client });
    const answer = context.sites.answer({ scheme, host: authority, path });
    if (answer) throw answer;
  }
  checkPrivateName(authority, { context, client, fields: () => new Map(headers) });
  const found = routes.lookup(client.hostPort, authority);
  const checked = { context, client, host, authority, path, fields };
  if (found) return routed(request, checked, found);
  if (!routes.rulesOf(client.hostPort, authority)) {
    throw routes.refusal(client.hostPort, authority, Date.now());
  }
  return admitted(request, checked);
}

/** The parts of a request that {@linkcode routeRequest} has parsed and validated. */
interface Checked {
  context: WorkerContext;
  client: ClientInfo;
  host: string;
  authority: Authority;
  /** Path and query. */
  path: string;
  /** Header lines to forward. */
  fields: string;
  admission?: Admission;
}

async function admitted(request: Request, checked: Checked): Promise<RoutedRequest> {
  const { context, client, host, authority, path } = checked;
  const { method, headers } = request;
  const origin = requestOrigin(headers, host, checked);
  const admission = await admit({
    ...{ hostPort: client.hostPort, authority, method, scheme: origin.scheme, host, target: path },
    clients: context.clients.of(new Map(client.mayBeProxy ? headers : []), client),
    header: (name) => headers.get(name) ?? "",
  }, context);
  const fields = admission.requestEdits ? editLines(checked.fields, admission.requestEdits) : checked.fields;
  return routed(request, { ...checked, path: admission.target, fields, admission }, admission.route);
}

function routed(request: Request, checked: Checked, found: ChosenRoute): RoutedRequest {
  const { context, client, host, authority, path, fields, admission } = checked;
  const { method, headers } = request;
  const { limits } = context;
  const route = stick(found, headers.get("cookie") ?? "");
  const contentLength = parseLength(headers.get("content-length"));
  if (contentLength > limits.maxBodyBytes) throw new HttpError(413, "the body is too large");
  if (contentLength > 0 && request.body === null) {
    throw new HttpError(501, "a GET or HEAD request with a body is served over HTTP/1.1 only");
  }
  if (!route.isHttp2 && isGrpc(headers.get("content-type") ?? "")) {
    throw new HttpError(
      501,
      "the workload gets HTTP/1.1, without gRPC; --ports HOST:CONTAINER/h2c enables HTTP/2",
    );
  }
  const line = `${method} ${
    path === "/*" && method === "OPTIONS" && !admission ? "*" : path
  } HTTP/1.1\r\nHost: ${host}\r\n`;
  const origin = requestOrigin(headers, host, { context, client });
  if (admission) origin.overrides = admission.requestEdits?.overrides;
  client.slot?.assign(origin.clientAddress, workloadOf(route));
  return {
    route,
    client: origin.clientAddress,
    currentRoute: admission?.currentRoute ?? (() => context.routes.lookup(client.hostPort, authority)),
    contentLength,
    transportSecurity: context.sites.transportSecurity(origin.scheme, authority.hostname),
    responseEdits: admission?.responseEdits,
    head(upstream, { id, protections }, body) {
      const forwarding = upstream.kind === "peer"
        ? hopLine({ ...origin, id, protections })
        : forwardingFields(origin, host);
      let text = line + fields + forwarding;
      if (body === "chunked") text += "Transfer-Encoding: chunked\r\n";
      else if (body !== undefined) text += `Content-Length: ${body}\r\n`;
      text += "\r\n";
      return latin1Bytes(text);
    },
  };
}

/**
 * Returns the end-to-end fields of a parsed response whose head is in `buffer`. Omits the Trailer field, because trailers are not
 * forwarded.
 */
export function responseHeaders(response: ResponseHead, buffer: Uint8Array, edits?: HeaderEdits): Headers {
  const headers = new Headers();
  for (let i = 0; i < response.count; i++) {
    const kind = response.kind(i);
    if (kind !== Field.Other && kind !== Field.Forwarding) continue;
    const name = latin1(buffer, response.nameStart(i), response.nameEnd(i), true);
    if (name === "trailer" || edits?.removes(name)) continue;
    headers.append(name, latin1(buffer, response.valueStart(i), response.valueEnd(i)));
  }
  for (const { name, value } of edits?.added ?? []) headers.append(name, value);
  if (response.contentLength >= 0 && response.status !== 204) {
    headers.set("content-length", String(response.contentLength));
  }
  return headers;
}

/** Returns authority and path of a URL that Deno.serve built from `:scheme`, `:authority` and `:path`. Neither is normalized. */
function splitUrl(url: string): { authority: string; path: string } {
  const start = url.indexOf("://") + "://".length;
  const slash = url.indexOf("/", start);
  if (slash < 0) throw new HttpError(400, "malformed request target");
  return { authority: url.slice(start, slash), path: url.slice(slash) };
}

/** Returns the properties of a request for the access log. */
export function loggedHttp2Request(
  { method, url, headers }: Request,
  options: { context: Pick<WorkerContext, "isTrustedProxy" | "areProxiesUnknown">; client: ClientInfo },
): LoggedRequest {
  const [, host = "", target = ""] = /^\w+:\/\/([^/?#]*)(.*)$/s.exec(url) ?? [];
  const referer = headers.get("referer") ?? "", userAgent = headers.get("user-agent") ?? "";
  const givenId = headers.get(REQUEST_ID) ?? undefined;
  const { clientAddress } = requestOrigin(headers, host, options);
  return { clientAddress, host, method, target, protocol: "HTTP/2.0", referer, userAgent, givenId };
}

/**
 * Returns the client's address, scheme, host and port. The values that a trusted proxy reports take
 * precedence over the values of the connection.
 */
export function requestOrigin(
  headers: Headers,
  host: string,
  { context, client }: {
    context: Pick<WorkerContext, "isTrustedProxy" | "areProxiesUnknown">;
    client: ClientInfo;
  },
): Omit<HopField, "id"> {
  const { address, hostPort, secure } = client;
  const scheme = secure ? "https" as const : "http" as const;
  const direct = { hostPort, clientAddress: address, scheme, port: hostPort };
  if (!client.mayBeProxy) return direct;
  const forwarding = new Map(
    [...headers].filter(([name]) => name === "forwarded" || name.startsWith("x-forwarded-")),
  );
  return { ...direct, ...reportedOrigin(forwarding, { ...direct, host }, context) };
}

/**
 * Reports whether a field, named in lower case, identifies the client. Such fields are set by the proxy itself. Underscores count as
 * hyphens, because some applications treat them alike.
 */
export function isForwarding(name: string): boolean {
  return name === "forwarded" || /^x[-_](forwarded|real[-_]ip$)/.test(name);
}

/** Returns the header lines to forward to the upstream. Throws {@linkcode HttpError}: 400, 431. */
function fieldLines(headers: Headers, maxHeaders: number, requestId: string): string {
  let text = "";
  let count = 0;
  for (const [name, value] of headers) {
    if (++count > maxHeaders) throw new HttpError(431, `more than ${maxHeaders} header fields`);
    if (!isEach(name, TOKEN) || /[\r\n\0]/.test(value)) throw new HttpError(400, "malformed header field");
    if (DROPPED.has(name) || isForwarding(name)) continue;
    if (name === REQUEST_ID) requestId = "";
    text += `${name}: ${value}\r\n`;
  }
  return requestId === "" ? text : `${text}${REQUEST_ID}: ${requestId}\r\n`;
}

function parseLength(value: string | null): number {
  if (value === null) return -1;
  if (!/^\d{1,15}$/.test(value)) throw new HttpError(400, "malformed Content-Length");
  return Number(value);
}

function isEach(text: string, table: Readonly<Uint8Array>): boolean {
  for (let i = 0; i < text.length; i++) {
    if (table[text.charCodeAt(i)] !== 1) return false;
  }
  return text.length > 0;
}
