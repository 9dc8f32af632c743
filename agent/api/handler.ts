import { Buffer } from "node:buffer";
import type { IncomingMessage, ServerResponse } from "node:http";
import type { Http2ServerRequest, Http2ServerResponse } from "node:http2";
import type { DescMessage } from "@bufbuild/protobuf";
import { Code, ConnectError, createConnectRouter, createContextValues } from "@connectrpc/connect";
import { compressionGzip, universalRequestFromNodeRequest } from "@connectrpc/connect-node";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Ballast } from "../../runtime/machine/ballast.ts";
import { ConnectionCapacity } from "../../runtime/deno/http2_streams.ts";
import { isLoopback, plainAddress } from "../../runtime/lib/hosts.ts";
import { parseStrictJson } from "../../runtime/lib/json.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { callName, type ClientApi } from "../rpc/access.ts";
import type { Audit } from "../rpc/audit_entry.ts";
import { type CallOutcome, codeName, countCalls } from "../rpc/count_calls.ts";
import { encodeGrpcMessage, translateErrors } from "../rpc/errors.ts";
import { CLIENT } from "../rpc/principal.ts";
import { sendResponse, type UniversalResponse } from "../rpc/send_response.ts";
import { recordClientCalls, recordRefusal } from "./audit/record_calls.ts";
import { takeBulkData, withBulkData } from "./bulk_responses.ts";
import { MAX_MESSAGE_BYTES } from "./call_limits.ts";
import { isE2bRequest } from "./e2b/mod.ts";
import {
  type AccessRefusal,
  authHeaders,
  authorize,
  type GuardPolicy,
  holdCall,
  retryHeader,
  withoutLogin,
} from "./guard.ts";
import {
  ACCESS_ENDED,
  accessLost,
  type AccessTable,
  accessTable,
  guardDisk,
  guardHostPrivileges,
  guardLink,
  limitToScopes,
  stopAtLostAccess,
  translateUpstream,
  warnOfMinority,
} from "./interceptors.ts";
import { redactForReaders } from "./read_role.ts";
import type { OpenCall } from "./open_calls.ts";
import { answerRollout, isRollout } from "./plain_rollouts.ts";
import { answerInLines, isPlainStream } from "./plain_streams.ts";
import { fromUpstreamJson } from "../spec/upstream_fields.ts";
import { requestFromJson } from "./request_json.ts";
import { countJson, withCountedBody } from "./request_size.ts";
import { type ScopeView, tokenScope } from "./scope.ts";
import { announceNodes } from "./tls/api_nodes.ts";
import { wrongProtocol } from "./wrong_protocol.ts";
import { WHOLE_MESSAGE } from "../../runtime/lib/error_tags.ts";

/**
 * Maximum size of a single write to a response, in bytes. On HTTP/2, each write waits until the connection has drained
 * (backpressure).
 */
const PIECE_BYTES = 256 << 10;
/** Maximum timeout that a client may set for a call, milliseconds. */
export const MAX_DEADLINE_MS = 24 * 3_600_000;
/**
 * When a client loses access, each open call has this many milliseconds to deliver an error response before
 * the stream is reset.
 */
const ERROR_DELIVERY_MS = 30_000;
const NOT_FOR_E2B = "Cannot serve E2B's calls on the gRPC port: set E2B_API_URL and E2B_SANDBOX_URL " +
  "to the agent's HTTP port, which is 8001 by default";

type Request = IncomingMessage | Http2ServerRequest;
type Response = ServerResponse | Http2ServerResponse;
/** Compression threshold for responses, bytes. Compressing a smaller response takes longer than the transfer time that it saves. */
const MIN_COMPRESSED_BYTES = 64 << 10;
/** Headers that list the compressions a client accepts: for unary Connect calls, Connect streams, and gRPC. */
const ACCEPTED_COMPRESSION = ["accept-encoding", "connect-accept-encoding", "grpc-accept-encoding"];

type UniversalHandler = ReturnType<typeof createConnectRouter>["handlers"][number];

export interface ApiHandlerOptions {
  apis: readonly ClientApi[];
  guard: GuardPolicy;
  audit: Audit;
  view: ScopeView;
  core: Pick<ClusterCore, "hasMajority" | "hasBadLink" | "hasWorseLink" | "headcount" | "nodes">;
  ballast: Pick<Ballast, "makeSpace" | "requireSpace">;
  log: Log;
  /** Called with the outcome of each API call. */
  count: (outcome: CallOutcome) => void;
  /** Aborting this signal cancels all calls. */
  shutdown: AbortSignal;
}

/**
 * Handles a request of the API port. Calls `accepted` with the name of the token as soon as the client is
 * authorized. With `outlivesLogin`, a change that a browser has started continues when its session ends.
 */
export type ApiHandler = (
  request: Request,
  response: Response,
  accepted?: (name?: string) => void,
  options?: { outlivesLogin: boolean },
) => void;

/** Returns a handler that serves gRPC, gRPC-Web and Connect on node:http and node:http2. Throws like {@linkcode accessTable}. */
export function apiHandler(options: ApiHandlerOptions): ApiHandler {
  const { apis, guard, audit, view, core, ballast, log, count } = options;
  const table = accessTable(apis);
  const router = createConnectRouter({
    acceptCompression: [compressionGzip],
    compressMinBytes: MIN_COMPRESSED_BYTES,
    readMaxBytes: MAX_MESSAGE_BYTES,
    maxTimeoutMs: MAX_DEADLINE_MS,
    jsonOptions: { ignoreUnknownFields: false },
    shutdownSignal: options.shutdown,
    interceptors: [
      takeBulkData(),
      recordClientCalls(table, audit),
      countCalls(count),
      stopAtLostAccess(),
      translateErrors(log),
      redactForReaders(table),
      translateUpstream(),
      limitToScopes(table),
      guardHostPrivileges(table, view),
      guardLink(table, core),
      warnOfMinority(table, core),
      announceNodes(() => core.nodes()),
      guardDisk(table, ballast),
    ],
  });
  for (const { service, methods } of apis) router.service(service, methods);
  const handlers = new Map(router.handlers.map((handler) => [handler.requestPath, handler]));
  const capacity = new ConnectionCapacity();
  return (request, response, accepted = () => {}, { outlivesLogin } = { outlivesLogin: false }) => {
    answer(request, response, {
      guard,
      table,
      view,
      audit,
      handlers,
      capacity,
      count,
      accepted,
      outlivesLogin,
    }).catch(
      (error) => {
        // The client caused this error, for example by disconnecting. Errors of handlers have already been converted to responses.
        log.debug("an API call was interrupted", { error: String(error) });
        response.destroy();
      },
    );
  };
}

async function answer(
  request: Request,
  response: Response,
  options: {
    guard: GuardPolicy;
    table: AccessTable;
    view: ScopeView;
    audit: Audit;
    handlers: ReadonlyMap<string, UniversalHandler>;
    capacity: ConnectionCapacity;
    count: (outcome: CallOutcome) => void;
    accepted: (name?: string) => void;
    outlivesLogin: boolean;
  },
): Promise<void> {
  const refuse = (error: Refusal) => {
    options.count({ method: "-", code: codeName(error.code) });
    answerRefusal(request, response, error);
  };
  const { headers } = request;
  const handler = options.handlers.get((request.url ?? "").split("?", 1)[0]);
  if (handler === undefined && isE2bRequest(request)) {
    return refuse({ code: Code.InvalidArgument, message: NOT_FOR_E2B });
  }
  const call = handler && callName(handler.method);
  const host = plainAddress(request.socket.remoteAddress ?? "");
  const auth = authHeaders(
    ("authority" in request ? request.authority : undefined) ?? headers.host,
    (name) => headers[name],
  );
  const access = authorize(auth, options.guard, call === undefined ? UNKNOWN : options.table.get(call)!);
  const { principal, refusal } = access;
  if (refusal !== undefined) {
    recordRefusal(options.audit, access, { host, call });
    return refuse({
      code: REFUSAL_CODES[refusal.kind],
      message: refusal.reason,
      headers: retryHeader(refusal),
    });
  }
  options.accepted(principal?.name);
  if (handler === undefined) {
    return refuse({
      code: Code.Unimplemented,
      message: "Cannot find this method on the agent",
    });
  }
  if (request.method !== "POST") {
    return refuse({
      code: Code.Unimplemented,
      status: 405,
      message: `Cannot handle ${request.method}: API methods are called by POST`,
    });
  }
  const isPlain = isPlainStream(handler.method) && isPlainJson(request);
  const wrong = wrongProtocol(handler.method, {
    isSupported: isPlain || handler.supportedContentType(headers["content-type"] ?? null),
    httpVersion: request.httpVersionMajor,
    instead: options.table.get(call!)!.instead,
  });
  if (wrong !== undefined) return refuse({ code: Code.InvalidArgument, ...wrong });
  const outlivesLogin = options.outlivesLogin && options.table.get(call!)!.recorded !== undefined;
  const held = holdCall(outlivesLogin ? withoutLogin(auth, options.guard) : auth, options.guard, principal);
  const ended = held && endWith(held, response);
  const { body, refusal: unread } = await readBody(request, handler.method.input);
  if (unread !== undefined) return refuse(unread);
  const scope = tokenScope(principal, options.view, options.table.get(call!));
  const client = principal && { principal, host, scope };
  const values = createContextValues().set(CLIENT, client).set(ACCESS_ENDED, ended);
  const universal = universalRequestFromNodeRequest(request, response, body as never, values);
  // For clients on this machine, compression always takes longer than the transfer.
  if (isLoopback(host)) { for (const name of ACCEPTED_COMPRESSION) universal.header.delete(name); }
  const signal = ended === undefined ? universal.signal : AbortSignal.any([universal.signal, ended]);
  const asked = withCountedBody({ ...universal, signal }, handler.method);
  const answerPlainly = isRollout(handler.method) ? answerRollout : answerInLines;
  const answered = isPlain
    ? await answerPlainly(handler, asked)
    : withReencodedGrpcMessage(await withBulkData(handler)(asked));
  const wait = "stream" in response ? () => options.capacity.wait(response) : () => {};
  const pieces = answered.body && inPieces(answered.body, wait);
  // Closes the body's source together with the response. Otherwise, the source could stay open because of a pending write that
  // never resolves.
  response.once("close", () => pieces?.return(undefined).catch(() => {}));
  await sendResponse({ ...answered, body: pieces }, response);
}

/**
 * Keeps a call registered as open until the response closes. Returns a signal that aborts when the client
 * loses access. The abort reason is the error to send to the client.
 */
function endWith(call: OpenCall, response: Response): AbortSignal {
  const access = new AbortController();
  let timer: ReturnType<typeof setTimeout> | undefined;
  call.ended.addEventListener("abort", () => {
    timer = setTimeout(() => response.destroy(), ERROR_DELIVERY_MS);
    access.abort(accessLost());
  });
  response.once("close", () => {
    clearTimeout(timer);
    call[Symbol.dispose]();
  });
  return access.signal;
}

/**
 * Re-encodes the gRPC error message with {@linkcode encodeGrpcMessage}. The library percent-encodes more characters than necessary,
 * and some clients do not decode all of them.
 */
function withReencodedGrpcMessage(answer: UniversalResponse): UniversalResponse {
  const { trailer, body } = answer;
  if (trailer === undefined) return answer;
  const respell = () => {
    const message = trailer.get("grpc-message");
    if (message !== null) trailer.set("grpc-message", encodeGrpcMessage(decodeURIComponent(message)));
  };
  if (body === undefined || body instanceof Uint8Array) {
    respell();
    return answer;
  }
  // The error message of a streamed response is in the trailers, which are complete only after the body has
  // been sent. So wait until then to re-encode the message.
  return { ...answer, body: followedBy(body, respell) };
}

async function* followedBy<T>(body: AsyncIterable<T>, then: () => void): AsyncGenerator<T> {
  yield* body;
  then();
}

/** Splits a body into chunks of at most {@linkcode PIECE_BYTES}. Awaits `wait()` before each chunk (backpressure). */
async function* inPieces(body: AsyncIterable<Uint8Array>, wait: () => Promise<void> | void) {
  for await (const chunk of body) {
    if (chunk.length === 0) yield chunk; // the first chunk, even an empty one, sends the headers
    for (let at = 0; at < chunk.length; at += PIECE_BYTES) {
      await wait();
      yield chunk.subarray(at, at + PIECE_BYTES);
    }
  }
}

/** The role and scope that a token needs to call an API method that this agent does not know. */
const UNKNOWN = { role: "read", scope: "any" } as const;

const REFUSAL_CODES: Readonly<Record<AccessRefusal["kind"], Code>> = {
  "foreign": Code.PermissionDenied,
  "no-token": Code.Unauthenticated,
  "wrong-token": Code.Unauthenticated,
  "suspended": Code.PermissionDenied,
  "role": Code.PermissionDenied,
  "limit": Code.ResourceExhausted,
};

/** Reports whether a request is an uncompressed unary Connect call in JSON. {@linkcode readBody} parses the body of such calls. */
function isPlainJson({ headers }: Request): boolean {
  const encoding = headers["content-encoding"] ?? "identity";
  return /^application\/json(;|$)/i.test(headers["content-type"] ?? "") && encoding === "identity";
}

/**
 * Parses the body of a plain JSON call (see {@linkcode isPlainJson}). For other content types, returns no body, because
 * the Connect library parses it.
 */
async function readBody(
  request: Request,
  schema: DescMessage,
): Promise<{ body?: unknown; refusal?: Refusal }> {
  if (!isPlainJson(request)) return {};
  try {
    const json = await readJson(request);
    const body = schema === VmSpawnRequestSchema ? fromUpstreamJson(json) : json;
    // The Connect library decodes the body again, but its errors do not say where a mistake is.
    requestFromJson(schema, body);
    return { body };
  } catch (error) {
    if (error instanceof ConnectError) {
      return { refusal: { code: error.code, status: 413, message: error.rawMessage } };
    }
    const { message } = error as Error;
    return { refusal: { code: Code.InvalidArgument, message: `Cannot read the request body: ${message}` } };
  }
}

async function readJson(request: Request): Promise<unknown> {
  const chunks: Uint8Array[] = [];
  let length = 0;
  for await (const chunk of request as AsyncIterable<Uint8Array>) {
    length += chunk.length;
    if (length > MAX_MESSAGE_BYTES) {
      throw new ConnectError(
        `Cannot read the request body: at most ${MAX_MESSAGE_BYTES} bytes`,
        Code.ResourceExhausted,
      );
    }
    chunks.push(chunk);
  }
  const data = Buffer.concat(chunks, length);
  countJson(data);
  const value = parseStrictJson(data);
  if (value === null) throw new Error("it is null, an object is needed");
  return value;
}

/** Reason for refusing a request. */
interface Refusal {
  code: Code;
  message: string;
  /** HTTP status of the response. By default, it is derived from `code`. */
  status?: number;
  headers?: Record<string, string>;
}

/** Sends an error in the client's protocol: as gRPC status to gRPC clients, as HTTP status to all others. */
function answerRefusal(request: Request, response: Response, error: Refusal): void {
  const type = request.headers["content-type"] ?? "";
  const answer = response as ServerResponse;
  if (/^application\/grpc/.test(type)) {
    const message = encodeGrpcMessage(error.message);
    const status = {
      ...WHOLE_MESSAGE,
      ...error.headers,
      "grpc-status": String(error.code),
      "grpc-message": message,
    };
    // gRPC clients receive the status in trailers. A Trailers-Only response is impossible here, because the headers do not end the
    // stream. gRPC-Web clients cannot read trailers, so they receive the status in the headers.
    const isTrailed = !/^application\/grpc-web/.test(type);
    answer.writeHead(200, { "content-type": type, ...!isTrailed && status });
    if (isTrailed) answer.addTrailers(status);
    answer.end();
    return;
  }
  const { code, message } = error;
  const body = JSON.stringify({ code: codeName(code), message });
  const status = error.status ?? HTTP_STATUS[code] ?? 400;
  answer.writeHead(status, {
    ...error.headers,
    "content-type": "application/json",
    "content-length": Buffer.byteLength(body),
    ...(code === Code.Unauthenticated && { "www-authenticate": "Bearer" }),
    // Close the connection if the request's body is unread, so that the rest of it is not parsed as the next
    // request.
    ...(request.httpVersionMajor === 1 && !request.complete && { connection: "close" }),
  });
  answer.end(body);
}

const HTTP_STATUS: Partial<Record<Code, number>> = {
  [Code.InvalidArgument]: 400,
  [Code.Unauthenticated]: 401,
  [Code.PermissionDenied]: 403,
  [Code.ResourceExhausted]: 429,
  [Code.Unimplemented]: 404,
};
