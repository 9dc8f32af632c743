import { Buffer } from "node:buffer";
import { once } from "node:events";
import type { IncomingMessage } from "node:http";
// @ts-types="@types/ws"
import { type WebSocket, WebSocketServer } from "ws";
import { AbortScope } from "../../../runtime/lib/async.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { authHeaders, authorize, type GuardPolicy, holdCall } from "../guard.ts";
import type { ApiHandler } from "../handler.ts";
import { HEAD_TIMEOUT_MS, type Upgrades } from "../listener.ts";
import {
  ACKNOWLEDGED_BYTES,
  CALL_PATH,
  type CallOpening,
  COMPLETE,
  REFUSED,
  RESPONSE_LOST,
} from "./call_protocol.ts";
import { KeptActions } from "./kept_actions.ts";
import { callLocally, type ResponseMessage } from "./local_call.ts";

/** Path of a method, such as "/hypercore.v1.StatsService/Read". */
export const METHOD_PATH = /^\/[\w.]+\.\w+\/\w+$/;
/** Maximum size of a message from the browser, in bytes. */
export const MAX_OPENING_BYTES = 64 << 10;
/** Maximum size of the part of a response that the browser has not acknowledged, in bytes. */
export const WINDOW_BYTES = 4 * ACKNOWLEDGED_BYTES;

/** The API that the dashboard calls. */
export interface DashboardCalls {
  handler: ApiHandler;
  guard: GuardPolicy;
}

interface Client {
  socket: WebSocket;
  upgrade: IncomingMessage;
  accepted: (name?: string) => void;
  /** Aborts when the socket closes. */
  signal: AbortSignal;
}

/** Serves the dashboard's calls over WebSockets, as call_protocol.ts describes. Disposing cancels the actions. */
export class CallSockets implements Upgrades, Disposable {
  readonly #server = new WebSocketServer({ noServer: true, maxPayload: MAX_OPENING_BYTES });
  readonly #actions: KeptActions;

  constructor(private readonly calls: DashboardCalls, private readonly log: Log) {
    this.#actions = new KeptActions(log);
  }

  /** Reports whether a request opens such a socket, and does not come from a foreign page. */
  wants({ url, headers }: IncomingMessage): boolean {
    const auth = authHeaders(headers.host, (name) => headers[name]);
    return url === CALL_PATH && authorize(auth, this.calls.guard, { role: "none" }).refusal === undefined;
  }

  open(upgrade: IncomingMessage, { stream, head, accepted }: Parameters<Upgrades["open"]>[1]): void {
    this.#server.handleUpgrade(upgrade, stream, head, (socket) => {
      const closed = new AbortController();
      socket.on("close", () => closed.abort());
      socket.on("error", (error) => closed.abort(error));
      this.#serve({ socket, upgrade, accepted, signal: closed.signal }).then(
        (code) => socket.close(code),
        (error) => {
          this.log.debug("a call of the dashboard was interrupted", { error: String(error) });
          socket.close(RESPONSE_LOST);
        },
      );
    });
  }

  [Symbol.dispose](): void {
    for (const socket of this.#server.clients) socket.terminate();
    this.#actions[Symbol.dispose]();
  }

  /** Handles the call of one socket. Returns the close code. */
  async #serve({ socket, upgrade, accepted, signal }: Client): Promise<number> {
    const { handler, guard } = this.calls;
    const opening = await readOpening(socket, signal);
    if (opening === undefined) return REFUSED;
    const { sessionKey, request, action } = opening;
    const { host, origin, cookie } = upgrade.headers;
    const headers: Record<string, string | undefined> = {
      host,
      origin,
      cookie,
      "hypercore-session": sessionKey,
    };
    const call = (signal: AbortSignal, { outlivesLogin }: { outlivesLogin: boolean }) =>
      callLocally(handler, {
        path: request!.path,
        headers: { ...headers, "content-type": request!.contentType, "connect-protocol-version": "1" },
        body: Buffer.from(request!.body, "base64"),
        socket: upgrade.socket,
        signal,
        accepted,
        outlivesLogin,
      });
    if (action === undefined) return await send(socket, call(signal, { outlivesLogin: false }), signal);

    const auth = authHeaders(host, (name) => headers[name]);
    const { principal, refusal } = authorize(auth, guard, { role: "read", scope: "any" });
    if (refusal !== undefined) return REFUSED;
    accepted(principal!.name);
    const key = { client: principal!.name, id: action.id };
    if (request !== undefined) this.#actions.start(key, (signal) => call(signal, { outlivesLogin: true }));
    using held = holdCall(auth, guard, principal);
    // Unlike REFUSED, this does not tell the browser that its request was never made.
    held?.ended.addEventListener("abort", () => socket.terminate());
    return await send(socket, this.#actions.read(key, { received: action.received, signal }), signal);
  }
}

/** Waits for the first message of a socket. Returns undefined if the message is malformed. */
async function readOpening(socket: WebSocket, signal: AbortSignal): Promise<CallOpening | undefined> {
  using scope = new AbortScope([signal], { timeoutMs: HEAD_TIMEOUT_MS });
  const [data] = await once(socket, "message", { signal: scope.signal });
  const opening: CallOpening = JSON.parse(String(data));
  const { sessionKey, request, action } = opening;
  const isRequest = request === undefined ? action !== undefined : isWellFormed(request);
  const isAction = action === undefined ||
    (isText(action.id, /^[\w-]{1,64}$/) && Number.isSafeInteger(action.received) && action.received >= 0);
  return isText(sessionKey, /^[\w-]*$/) && isRequest && isAction ? opening : undefined;
}

function isWellFormed({ path, contentType, body }: NonNullable<CallOpening["request"]>): boolean {
  return isText(path, METHOD_PATH) && isText(contentType, /^application\/(connect\+)?proto$/) &&
    isText(body, /^[\w+/=]*$/);
}

function isText(value: unknown, pattern: RegExp): boolean {
  return typeof value === "string" && pattern.test(value);
}

/** Sends a response at the pace of the browser's acknowledgements. Returns the close code. */
async function send(
  socket: WebSocket,
  response: AsyncIterable<ResponseMessage>,
  signal: AbortSignal,
): Promise<number> {
  let unacknowledgedBytes = 0;
  socket.on("message", () => unacknowledgedBytes -= ACKNOWLEDGED_BYTES);
  for await (const message of response) {
    while (unacknowledgedBytes >= WINDOW_BYTES) await once(socket, "message", { signal });
    if (typeof message !== "string") unacknowledgedBytes += message.length;
    await new Promise<void>((resolve, reject) =>
      socket.send(message, (error) => error ? reject(error) : resolve())
    );
  }
  return COMPLETE;
}
