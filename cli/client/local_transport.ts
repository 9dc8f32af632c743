import {
  create,
  type DescMessage,
  type DescMethod,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
} from "@bufbuild/protobuf";
import { Code, ConnectError, type Transport } from "@connectrpc/connect";
import { codeFromHttpStatus, findTrailerError } from "@connectrpc/connect/protocol-grpc";
import type { HeaderField } from "../../agent/proxy/http2/hpack.ts";
import { envelopePrefix, PREFIX_BYTES } from "../../agent/rpc/envelope_prefix.ts";
import { messageParts } from "../../agent/rpc/message_parts.ts";
import { WARNING_HEADER } from "../../agent/rpc/warning_header.ts";
import { uint32At } from "../../runtime/lib/elements.ts";
import { bareHost } from "../../runtime/lib/hosts.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { connectTcp } from "../../runtime/lib/tcp.ts";
import type { Io } from "../io.ts";
import { Http2Exchange } from "./http2_exchange.ts";
import type { ServerAddress } from "../port_owners.ts";

/** Interval of the pings during a stream, in milliseconds. The stream fails if a ping is unanswered at the next one. */
export const PING_INTERVAL_MS = 30_000;

export interface LocalTransportOptions extends Pick<Io, "onConnect"> {
  /** Replaces `setTimeout` in tests. Returns a function that cancels the timer. */
  startTimer?(ms: number, action: () => void): () => void;
  /** Returns the headers with the API token. It is called for each connection. */
  authorization(): Record<string, string>;
  /** Throws if the server must not get the token. It is called for each connection, before anything is sent. */
  checkServer?(server: ServerAddress): void;
  onWarning(warning: string): Promise<void>;
}

interface Call<Input extends DescMessage, Output extends DescMessage> {
  method: DescMethod & { input: Input; output: Output };
  requests: AsyncIterable<MessageInitShape<Input>> | Iterable<MessageInitShape<Input>>;
  signal?: AbortSignal;
  /** Zero for a call without a timeout. */
  timeoutMs?: number;
  headers?: HeadersInit;
}

/**
 * Returns a gRPC client for an agent on this machine, without TLS. Each call has its own connection, and
 * ignores HTTP_PROXY and similar variables.
 *
 * The transports of the Connect library would make Deno compile `setTimeout`, `Headers` and an HTTP client at
 * every start. A successful call of this transport needs none of them.
 */
export function localTransport(url: URL, options: LocalTransportOptions): Transport {
  return {
    async unary(method, signal, timeoutMs, headers, request) {
      const [message] = await Array.fromAsync(
        call({ method, requests: [request], signal, timeoutMs, headers }, { url, ...options }),
      );
      if (message === undefined) throw new ConnectError("the response has no message", Code.Internal);
      return withoutHeaders({ stream: false as const, service: method.parent, method, message });
    },
    stream(method, signal, timeoutMs, headers, requests) {
      const message = call({ method, requests, signal, timeoutMs, headers }, { url, ...options });
      return Promise.resolve(
        withoutHeaders({ stream: true as const, service: method.parent, method, message }),
      );
    },
  };
}

/** Performs a call, and yields the messages of its response. Throws only {@linkcode ConnectError}. */
async function* call<Input extends DescMessage, Output extends DescMessage>(
  given: Call<Input, Output>,
  options: LocalTransportOptions & { url: URL },
): AsyncGenerator<MessageShape<Output>> {
  const { method, signal, timeoutMs = 0 } = given;
  const { url, startTimer = ordinaryTimer } = options;
  const ended = new AbortController();
  const cancel = () => ended.abort(new Error("the call was canceled"));
  using undo = new DisposableStack();
  try {
    signal?.throwIfAborted();
    signal?.addEventListener("abort", cancel);
    undo.defer(() => signal?.removeEventListener("abort", cancel));
    if (timeoutMs > 0) undo.defer(startTimer(timeoutMs, () => ended.abort(timedOut())));
    options.onConnect?.(cancel);
    const address = { hostname: bareHost(url), port: Number(url.port || 80) };
    const conn = await connectTcp({ ...address, signal: ended.signal });
    const exchange = new Http2Exchange(conn);
    // Clean up when the connection closes, also if the caller no longer reads the messages.
    exchange.onClose(() => undo.dispose());
    undo.defer(() => exchange.close());
    ended.signal.addEventListener("abort", () => exchange.close(ended.signal.reason));
    ended.signal.throwIfAborted();
    if (method.methodKind !== "unary") undo.defer(keepPinging(exchange, options));
    options.checkServer?.(conn.remoteAddr);
    conn.setNoDelay(true);
    exchange.start([...requestHeaders(given, url), ...Object.entries(options.authorization())]);
    sendAll(exchange, given).catch((error) => exchange.close(error));
    for await (const bytes of readMessages(exchange, options)) {
      signal?.throwIfAborted();
      yield fromBinary(method.output, bytes);
    }
  } catch (error) {
    throw signal?.aborted ? ConnectError.from(signal.reason, Code.Canceled) : ConnectError.from(error);
  }
}

function requestHeaders(
  { method, timeoutMs = 0, headers }: Call<DescMessage, DescMessage>,
  url: URL,
): HeaderField[] {
  return Object.entries({
    ":method": "POST",
    ":scheme": "http",
    ":authority": url.host,
    ":path": `/${method.parent.typeName}/${method.name}`,
    "content-type": "application/grpc+proto",
    "te": "trailers",
    ...timeoutMs > 0 && { "grpc-timeout": grpcTimeout(timeoutMs) },
    ...headers && Object.fromEntries(new Headers(headers)),
  });
}

/** Formats a timeout for gRPC, which allows at most eight digits. */
function grpcTimeout(ms: number): string {
  return Math.ceil(ms) < 1e8 ? `${Math.ceil(ms)}m` : `${Math.ceil(ms / 1_000)}S`;
}

async function sendAll(exchange: Http2Exchange, { method, requests }: Call<DescMessage, DescMessage>) {
  for await (const request of requests) {
    const parts = messageParts(method.input, create(method.input, request));
    const length = parts.reduce((sum, part) => sum + part.length, 0);
    if (!await exchange.send(envelopePrefix(0, length), ...parts)) return;
  }
  await exchange.endRequest();
}

/** Yields the encoded messages of a response. Throws the error that the response ends with. */
async function* readMessages(
  exchange: Http2Exchange,
  { onWarning }: LocalTransportOptions,
): AsyncGenerator<Uint8Array> {
  const fields = new Map<string, string>();
  const messages = new MessageSplitter();
  for await (const part of exchange.response()) {
    if (part instanceof Uint8Array) {
      yield* messages.add(part);
      continue;
    }
    for (const [name, value] of part) {
      fields.set(name, value);
      if (name === WARNING_HEADER) await onWarning(value);
    }
    const status = Number(fields.get(":status"));
    if (status !== 200) {
      throw errorIn(fields) ?? new ConnectError(`HTTP ${status}`, codeFromHttpStatus(status));
    }
  }
  if (fields.get("grpc-status") === "0" && messages.isEmpty) return;
  throw errorIn(fields) ?? new Error("it was closed before the response was complete");
}

function errorIn(fields: ReadonlyMap<string, string>): ConnectError | undefined {
  return findTrailerError(new Headers([...fields].filter(([name]) => !name.startsWith(":"))));
}

/** Splits the body of a gRPC response into messages. */
class MessageSplitter {
  #pieces: Uint8Array[] = [];
  #heldBytes = 0;
  /** Pieces are joined only once they have this size, so that a large message is not copied for each piece. */
  #neededBytes = PREFIX_BYTES;

  get isEmpty(): boolean {
    return this.#heldBytes === 0;
  }

  /** Returns the messages that a piece completes. */
  add(piece: Uint8Array): Uint8Array[] {
    this.#pieces.push(piece);
    this.#heldBytes += piece.length;
    if (this.#heldBytes < this.#neededBytes) return [];
    const messages: Uint8Array[] = [];
    let rest = concatBytes(this.#pieces);
    for (;;) {
      this.#neededBytes = PREFIX_BYTES + (rest.length < PREFIX_BYTES ? 0 : uint32At(rest, 1));
      if (rest.length < this.#neededBytes) break;
      messages.push(rest.subarray(PREFIX_BYTES, this.#neededBytes));
      rest = rest.subarray(this.#neededBytes);
    }
    this.#pieces = [rest];
    this.#heldBytes = rest.length;
    return messages;
  }
}

/** Fails the exchange if the agent hangs. Returns a function that stops the pings. */
function keepPinging(exchange: Http2Exchange, options: LocalTransportOptions): () => void {
  const { startTimer = ordinaryTimer } = options;
  const ping = () => {
    if (exchange.ping()) stop = startTimer(PING_INTERVAL_MS, ping);
    else exchange.close(new ConnectError("the agent has stopped responding", Code.Unavailable));
  };
  let stop = startTimer(PING_INTERVAL_MS, ping);
  return () => stop();
}

function ordinaryTimer(ms: number, action: () => void): () => void {
  const timer = setTimeout(action, ms);
  return () => clearTimeout(timer);
}

function timedOut(): ConnectError {
  return new ConnectError("the operation timed out", Code.DeadlineExceeded);
}

/** Adds the headers and trailers that the library's types require. No command reads them, so they are empty. */
function withoutHeaders<Response>(response: Response): Response & { header: Headers; trailer: Headers } {
  return {
    ...response,
    get header() {
      return new Headers();
    },
    get trailer() {
      return new Headers();
    },
  };
}
