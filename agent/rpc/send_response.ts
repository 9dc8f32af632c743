import type { ServerResponse } from "node:http";
import type { Http2ServerResponse } from "node:http2";
import { universalResponseToNodeResponse } from "@connectrpc/connect-node";

export type UniversalResponse = Parameters<typeof universalResponseToNodeResponse>[0];

/**
 * Sends the response of a call, and then discards what the handler has left unread of the request, for example after a failed
 * upload. Connect resets such an HTTP/2 stream, but neither the stream nor its session would close while it holds unread data.
 */
export function sendResponse(
  answer: UniversalResponse,
  response: ServerResponse | Http2ServerResponse,
): Promise<void> {
  if ("stream" in response) {
    // The event follows the end of the response's body. The listener of the handler's iterator would keep the request paused.
    response.stream.once("wantTrailers", () => response.req.removeAllListeners("readable").resume());
  }
  return universalResponseToNodeResponse(answer, response);
}
