import assert from "node:assert/strict";
import { busyboxImage, type NamedImage } from "../../support/images.ts";
import { startRegistry } from "../../support/registry.ts";
import { LiveAgent } from "./live_agent.ts";

/** Name of the image that {@linkcode startWithImage} loads. */
export const IMAGE = "docker.io/test/web:1";
/** A registry within the agent's network. */
export const REGISTRY = "127.0.0.1:5000";

/** Starts an agent that logs JSON and has {@linkcode IMAGE}; `flags` are additional. */
export async function startWithImage(flags: readonly string[] = []): Promise<LiveAgent> {
  const agent = await LiveAgent.start({ flags: ["--log-format", "json", ...flags] });
  try {
    await agent.load(busyboxImage(), IMAGE);
  } catch (error) {
    await agent[Symbol.asyncDispose]();
    throw error;
  }
  return agent;
}

/** Serves images at {@linkcode REGISTRY} as `repository:tag`. Dispose stops the registry. */
export async function serveImages(
  agent: LiveAgent,
  images: Readonly<Record<string, NamedImage["image"]>>,
): Promise<AsyncDisposable> {
  await using undo = new AsyncDisposableStack();
  const registry = undo.use(await startRegistry());
  for (const [name, image] of Object.entries(images)) await registry.push(image, name);
  undo.use(await registry.serveOn(agent.host, REGISTRY));
  return undo.move();
}

/** Calls an agent's API with curl instead of the project's own client. */
export class ApiByCurl {
  constructor(readonly agent: LiveAgent) {}

  get token(): string {
    return this.agent.token;
  }

  /** Calls a method of ClusterService. */
  async call(method: string, body: unknown): Promise<Record<string, unknown>> {
    const url = `http://127.0.0.1:8000/cluster.services.api.ClusterService/${method}`;
    const headers = ["-H", "content-type: application/json", "-H", `authorization: Bearer ${this.token}`];
    const text = typeof body === "string" ? body : JSON.stringify(body);
    const answer = await this.agent.curl(...headers, "-d", text, url);
    try {
      return JSON.parse(answer);
    } catch (cause) {
      throw new Error(`${method} answered "${answer}"`, { cause });
    }
  }

  /** Spawns a workload from {@linkcode IMAGE} on host port 8080; `fields` override the request. */
  async spawn(fields: Record<string, unknown> = {}): Promise<string> {
    const request = { image_ref: IMAGE, memory: 64, ports: { 8080: 8080 }, ...fields };
    const answer = await this.call("Spawn", request);
    assert.match(String(answer.id), /^[0-9a-f]{12}$/, JSON.stringify(answer));
    return String(answer.id);
  }

  async workloads(): Promise<Record<string, unknown>[]> {
    const [state] = (await this.call("List", {})).states as { workloads?: Record<string, unknown>[] }[];
    return state.workloads ?? [];
  }
}
