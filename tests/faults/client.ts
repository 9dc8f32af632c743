import { API_PORT, type LiveAgent } from "../e2e/support/live_agent.ts";
import type { LocalRequest } from "../support/local_request.ts";

/** Returns the request of a unary API call. */
export function call(agent: LiveAgent, method: string, body: unknown): LocalRequest {
  return apiRequest(agent, method, { type: "application/json", body: JSON.stringify(body) });
}

/** Returns the request of an API call that responds with a stream. */
export function streamCall(agent: LiveAgent, method: string, body: unknown): LocalRequest {
  const message = new TextEncoder().encode(JSON.stringify(body));
  const frame = new Uint8Array(5 + message.length);
  new DataView(frame.buffer).setUint32(1, message.length);
  frame.set(message, 5);
  return apiRequest(agent, method, { type: "application/connect+json", body: frame });
}

/** Returns the request for a workload's page through the agent's proxy. */
export function page(id: string): LocalRequest {
  return { port: 8080, headers: { host: `${id}.example.com` } };
}

function apiRequest(
  { token }: LiveAgent,
  method: string,
  { type, body }: { type: string; body: string | Uint8Array },
): LocalRequest {
  const headers = { "content-type": type, authorization: `Bearer ${token}` };
  return { port: API_PORT, path: `/${method}`, headers, body };
}
