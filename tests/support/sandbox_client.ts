import assert from "node:assert/strict";
import type { TestHost } from "./host.ts";
import { type LocalRequest, localRequest, type LocalResponse } from "./local_request.ts";

/** Time after which a call counts as hanging, in milliseconds. It is longer than the longest wait of a claim. */
const TIMEOUT_MS = 180_000;

/** The result of a command, with its output as text. */
export interface CommandResult {
  stdout: string;
  stderr: string;
  exitCode: number;
}

type Send = (request: Pick<LocalRequest, "method" | "path" | "headers" | "body">) => Promise<LocalResponse>;

/** A client of /v1. Except for `request` and `tryRun`, the methods fail unless their call succeeds. */
export class SandboxClient {
  constructor(private readonly send: Send, readonly token: string) {}

  /** Returns a client of the agent on a test host. */
  static on(agent: { host: TestHost }, token: string): SandboxClient {
    const send: Send = (request) =>
      localRequest(agent.host, { ...request, port: 8001, timeoutMs: TIMEOUT_MS });
    return new SandboxClient(send, token);
  }

  /** Returns a client of a node in this process. */
  static at({ port }: { port: number }, token: string): SandboxClient {
    return new SandboxClient(async ({ path, body, ...rest }) => {
      const response = await fetch(`http://127.0.0.1:${port}${path}`, { ...rest, body: body as BodyInit });
      return { status: response.status, text: await response.text() };
    }, token);
  }

  /** Sends a request such as "GET /v1/vms". A body that is neither text nor bytes is sent as JSON. */
  request(line: string, body?: object | string): Promise<LocalResponse> {
    const [method, path] = line.split(" ");
    const data = typeof body === "object" && !(body instanceof Uint8Array) ? JSON.stringify(body) : body;
    const headers = { "authorization": `Bearer ${this.token}`, "content-type": "application/json" };
    return this.send({ method, path, headers, body: data });
  }

  async create(pool: string, fields: object = {}): Promise<string> {
    return JSON.parse(expect(201, await this.request("POST /v1/vms", { restore_pool: pool, ...fields }))).id;
  }

  async createGroup(pool: string, count: number, fields = {}): Promise<string[]> {
    const body = { restore_pool: pool, count, ...fields };
    return JSON.parse(expect(201, await this.request("POST /v1/groups", body))).ids;
  }

  async list(): Promise<string[]> {
    return JSON.parse(expect(200, await this.request("GET /v1/vms"))).ids;
  }

  tryRun(id: string, script: string, query = ""): Promise<LocalResponse> {
    return this.request(`POST /v1/vms/${id}/exec${query}`, { argv: ["sh", "-c", script] });
  }

  async run(id: string, script: string): Promise<CommandResult> {
    return resultOf(await this.tryRun(id, script));
  }

  async write(id: string, path: string, data: string | Uint8Array): Promise<void> {
    expect(204, await this.request(`PUT /v1/vms/${id}/files?path=${encodeURIComponent(path)}`, data));
  }

  async read(id: string, path: string): Promise<string> {
    return expect(200, await this.request(`GET /v1/vms/${id}/files?path=${encodeURIComponent(path)}`));
  }

  async delete(id: string): Promise<void> {
    expect(204, await this.request(`DELETE /v1/vms/${id}`));
  }
}

/** Decodes the response to a command without a stream. */
export function resultOf(response: LocalResponse): CommandResult {
  const { stdout, stderr, exit_code: exitCode } = JSON.parse(expect(200, response));
  return { stdout: atob(stdout), stderr: atob(stderr), exitCode };
}

/** Returns the id of a sandbox's workload. */
export function workloadOf(id: string): string {
  return id.replaceAll("-", "").slice(0, 12);
}

function expect(status: number, response: LocalResponse): string {
  assert.equal(response.status, status, `${response.status} ${response.text.slice(0, 500)}`);
  return response.text;
}
