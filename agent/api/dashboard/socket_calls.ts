// The browser's side of ../http/call_protocol.ts.

import { base64Encode } from "@bufbuild/protobuf/wire";
import { Code, ConnectError } from "@connectrpc/connect";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import {
  ACKNOWLEDGED_BYTES,
  CALL_PATH,
  type CallOpening,
  COMPLETE,
  REFUSED,
  RESPONSE_LOST,
  type ResponseHead,
} from "../http/call_protocol.ts";
import { UnknownOutcome } from "./outcomes.ts";

/** Header that marks a call as an action, with the action's id. */
export const ACTION_HEADER = "hypercore-action";

const RECONNECT = { firstMs: 500, maxMs: 4_000 };

type Message = string | Uint8Array<ArrayBuffer>;

/** A socket has closed before the end of the response. */
class Closed extends Error {
  constructor(readonly code: number, readonly wasOpen: boolean) {
    super("Cannot reach the agent");
  }
}

/** Makes the calls of the Connect library. `sessionKey` returns the present key, which changes at a login. */
export class SocketCalls {
  constructor(private readonly sessionKey: () => string | undefined) {}

  /** Like the global `fetch`, but makes streaming calls and actions over WebSockets. */
  readonly fetch: typeof fetch = (url, init = {}) => {
    const headers = new Headers(init.headers);
    const contentType = headers.get("content-type")!;
    const id = headers.get(ACTION_HEADER);
    if (id === null && !isStream(contentType)) return fetch(url, init);
    const body = base64Encode(init.body as Uint8Array);
    const request = { path: new URL(String(url)).pathname, contentType, body };
    return responseOf(id === null ? this.#receive({ request }, init.signal) : this.#follow(id, request));
  };

  /** Returns the response to an action that was started earlier. */
  replay(id: string): Promise<Response> {
    return responseOf(this.#follow(id));
  }

  /** Yields the response to an action, and reconnects until it is complete. Never sends `request` twice. */
  async *#follow(id: string, request?: CallOpening["request"]): AsyncGenerator<Message> {
    let received = 0;
    for (let retries = 0;; retries++) {
      try {
        for await (const message of this.#receive({ request, action: { id, received } })) {
          received++;
          retries = 0;
          yield message;
        }
        return;
      } catch (error) {
        if (!(error instanceof Closed)) throw error;
        if (error.code === RESPONSE_LOST) {
          throw new UnknownOutcome(
            "The agent has no result of this action, for example because it has restarted",
          );
        }
        if (request !== undefined && !error.wasOpen) throw error;
        if (request !== undefined && error.code === REFUSED) {
          throw new ConnectError(
            "The agent refused the action: your session has ended, or your token makes too many calls",
            Code.Aborted,
          );
        }
      }
      request = undefined;
      await new Promise((resolve) => setTimeout(resolve, backoffMs(retries, RECONNECT)));
    }
  }

  /** Opens one socket, and yields its messages. Throws {@linkcode Closed} if the response is incomplete. */
  async *#receive(
    opening: Omit<CallOpening, "sessionKey">,
    signal?: AbortSignal | null,
  ): AsyncGenerator<Message> {
    signal?.throwIfAborted();
    const socket = new WebSocket(`${location.origin.replace(/^http/, "ws")}${CALL_PATH}`);
    socket.binaryType = "arraybuffer";
    const queue: (Message | CloseEvent)[] = [];
    let wake = () => {};
    let wasOpen = false;
    const push = (item: Message | CloseEvent) => {
      queue.push(item);
      wake();
    };
    const abort = () => {
      socket.close();
      wake();
    };
    socket.onopen = () => {
      wasOpen = true;
      socket.send(JSON.stringify({ ...opening, sessionKey: this.sessionKey() ?? "" }));
    };
    socket.onmessage = ({ data }) => push(typeof data === "string" ? data : new Uint8Array(data));
    socket.onclose = push;
    signal?.addEventListener("abort", abort);
    try {
      for (let consumedBytes = 0;;) {
        if (queue.length === 0 && !signal?.aborted) await new Promise<void>((resolve) => wake = resolve);
        signal?.throwIfAborted();
        const item = queue.shift()!;
        if (item instanceof CloseEvent) {
          if (item.code === COMPLETE) return;
          throw new Closed(item.code, wasOpen);
        }
        yield item;
        if (typeof item !== "string") consumedBytes += item.length;
        for (; consumedBytes >= ACKNOWLEDGED_BYTES; consumedBytes -= ACKNOWLEDGED_BYTES) {
          if (socket.readyState === WebSocket.OPEN) socket.send("");
        }
      }
    } finally {
      signal?.removeEventListener("abort", abort);
      socket.close();
    }
  }
}

function isStream(contentType: string | undefined): boolean {
  return contentType?.startsWith("application/connect+") === true;
}

async function responseOf(messages: AsyncGenerator<Message>): Promise<Response> {
  const head: ResponseHead = JSON.parse((await messages.next()).value);
  // Read a unary response here, because `Response` would replace the error of a body that breaks off.
  if (!isStream(head.headers["content-type"])) {
    return new Response(new Blob(await Array.fromAsync(messages)), head);
  }
  const body = new ReadableStream({
    async pull(controller) {
      const { done, value } = await messages.next();
      if (done) controller.close();
      else controller.enqueue(value);
    },
  });
  return new Response(body, head);
}
