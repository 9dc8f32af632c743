import type { LiveAgent } from "../e2e/live_agent.ts";

/** Response of an agent's API or proxy; `status` is 0 without one. */
export interface Answer {
  status: number;
  text: string;
}

/** Arguments of curl for one request of {@linkcode ask}. */
export type Asked = readonly string[];

/** Separator that no response contains. */
const MARK = "\u0001";

/** Sends requests one after the other from an agent's host, with a single curl process. */
export async function ask(agent: LiveAgent, requests: readonly Asked[], seconds: number): Promise<Answer[]> {
  const each = ["-s", "-m", String(seconds), "-w", `${MARK}%{http_code}${MARK}`];
  const args = requests.flatMap((request, i) => [...i === 0 ? [] : ["--next"], ...each, ...request]);
  const timeoutMs = requests.length * (seconds + 5) * 1_000;
  const { stdout } = await agent.host.runCommand({ program: "curl", args, timeoutMs });
  const parts = stdout.split(MARK);
  return requests.map((_, i) => ({ status: Number(parts[2 * i + 1] ?? 0), text: parts[2 * i] ?? "" }));
}

/** Returns the request of a unary API call. */
export function call(agent: LiveAgent, method: string, body: unknown): Asked {
  return [...headers(agent, "application/json"), "-d", JSON.stringify(body), url(method)];
}

/**
 * Returns the request of an API call that responds with a stream. Its framed message is written to a file for
 * curl.
 */
export function streamCall(agent: LiveAgent, method: string, body: unknown): Asked {
  const message = new TextEncoder().encode(JSON.stringify(body));
  const frame = new Uint8Array(5 + message.length);
  new DataView(frame.buffer).setUint32(1, message.length);
  frame.set(message, 5);
  const file = `${agent.dir}/${crypto.randomUUID()}.request`;
  Deno.writeFileSync(file, frame);
  return [...headers(agent, "application/connect+json"), "--data-binary", `@${file}`, url(method)];
}

/** Returns the request for a workload's page through the agent's proxy. */
export function page(id: string): Asked {
  return ["-H", `Host: ${id}.example.com`, "http://127.0.0.1:8080/"];
}

function headers(agent: LiveAgent, type: string): string[] {
  const token = Deno.readTextFileSync(`${agent.dataDir}/token`).trim();
  return ["-H", `content-type: ${type}`, "-H", `authorization: Bearer ${token}`];
}

function url(method: string): string {
  return `http://127.0.0.1:8000/${method}`;
}
