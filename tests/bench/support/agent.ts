import { LiveAgent, type LiveAgentOptions } from "../../e2e/support/live_agent.ts";
import { busyboxImage } from "../../support/images.ts";

/** Name of the image that benchmarks spawn. */
export const BENCH_IMAGE = "docker.io/bench/web:1";

const API = "http://127.0.0.1:8000";

/** Starts an agent with {@linkcode BENCH_IMAGE} in its own network. */
export async function startBenchAgent(options: LiveAgentOptions = {}): Promise<LiveAgent> {
  const agent = await LiveAgent.start(options);
  try {
    await agent.load(busyboxImage(), BENCH_IMAGE);
  } catch (error) {
    await agent[Symbol.asyncDispose]();
    throw error;
  }
  return agent;
}

/**
 * Runs a benchmark script in the agent's network, where the API is reachable. The script's first arguments
 * are the agent's data directory and containerd namespace. Returns the JSON that the script prints.
 */
export async function measureInside<T>(agent: LiveAgent, script: URL, args: string[] = []): Promise<T> {
  const child = agent.host.spawn(
    Deno.execPath(),
    ["run", "-A", "--no-check", script.pathname, agent.dataDir, agent.namespace, ...args],
    { stdin: "null", stdout: "piped", stderr: "inherit" },
  );
  const { code, stdout } = await child.output();
  if (code !== 0) throw new Error(`Cannot run "${script.pathname}": exit code ${code}`);
  return JSON.parse(new TextDecoder().decode(stdout));
}

/** Returns the memory of an agent after garbage collection, bytes. The agent must run with an inspector. */
export function collectedHeap(
  agent: LiveAgent,
): Promise<{ heapUsed: number; code: number; external: number }> {
  return measureInside(agent, new URL("heap_inside.ts", import.meta.url));
}

/** Calls the API with JSON over persistent connections. */
export class BenchApi {
  readonly #headers: Record<string, string>;

  constructor(dataDir: string) {
    const token = Deno.readTextFileSync(`${dataDir}/token`).trim();
    this.#headers = { "content-type": "application/json", authorization: `Bearer ${token}` };
  }

  /** Calls a method of ClusterService, or `package.Service/Method`. Throws an Error with status and message of the API. */
  async call<T>(method: string, body: unknown): Promise<T> {
    const path = method.includes("/") ? method : `cluster.services.api.ClusterService/${method}`;
    const response = await fetch(`${API}/${path}`, {
      method: "POST",
      headers: this.#headers,
      body: JSON.stringify(body),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`Cannot call "${method}": ${response.status} ${text}`);
    return JSON.parse(text);
  }

  /**
   * Deploys an application with one service, `web`, whose replica is replaced by stopping it first. It runs {@linkcode BENCH_IMAGE}
   * with the variable REVISION and the volume `APPLICATION_data` at /data.
   * `fields` override those of its spawn request. Resolves once the rollout has succeeded.
   */
  deploy(application: string, revision: string, fields: Record<string, unknown> = {}): Promise<void> {
    const template = {
      memory: 16,
      image_ref: BENCH_IMAGE,
      ports: { 8080: 8080 },
      env: [`REVISION=${revision}`],
      mounts: [{ type: "volume", source: `${application}_data`, target: "/data" }],
      health: { test: ["CMD", "true"] },
      ...fields,
    };
    return this.#rollOut("Deploy", {
      application: { name: application, services: [{ name: "web", template }] },
    });
  }

  /** Removes an application with its volumes. */
  remove(application: string): Promise<void> {
    return this.#rollOut("Remove", { application, remove_volumes: true });
  }

  /** Calls a streaming method of AppService. Throws unless the stream reports a successful outcome. */
  async #rollOut(method: string, body: unknown): Promise<void> {
    const json = new TextEncoder().encode(JSON.stringify(body));
    // Connect's envelope: a byte of flags, the length, the message.
    const framed = new Uint8Array([0, 0, 0, 0, 0, ...json]);
    new DataView(framed.buffer).setUint32(1, json.length);
    const response = await fetch(`${API}/hypercore.v1.AppService/${method}`, {
      method: "POST",
      headers: { ...this.#headers, "content-type": "application/connect+json" },
      body: framed,
    });
    const text = await response.text();
    if (!text.includes('{"outcome":') || text.includes('"problem":')) {
      throw new Error(`Cannot call "${method}": ${response.status} ${text}`);
    }
  }

  /** Spawns a workload from {@linkcode BENCH_IMAGE} and returns its id. */
  async spawn(fields: Record<string, unknown> = {}): Promise<string> {
    const request = { cores: 1, memory: 16, image_ref: BENCH_IMAGE, ports: { 8080: 8080 }, ...fields };
    return (await this.call<{ id: string }>("Spawn", request)).id;
  }

  async stop(id: string): Promise<void> {
    await this.call("Stop", { id, grace_ms: 0 });
  }
}

/** Returns a Markdown line that describes the machine and its load. */
export function machineFacts(): string {
  const load = Deno.readTextFileSync("/proc/loadavg").trim().split(" ").slice(0, 3).join(" ");
  return `${
    new Date().toISOString().slice(0, 16)
  }Z, ${navigator.hardwareConcurrency} cores, Linux ${Deno.osRelease()}, ` +
    `Deno ${Deno.version.deno}, load average ${load}`;
}
