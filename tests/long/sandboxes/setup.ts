import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { removeAll } from "../../../runtime/lib/files.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { busyboxImage } from "../../support/images.ts";
import { SandboxClient } from "../../support/sandbox_client.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { until } from "../../support/until.ts";

export const POOL = "acme-base";
/** Time within which a busy machine fills a pool or removes its sandboxes, in milliseconds. */
export const SETTLE_MS = 300_000;

/**
 * Returns the bundle for a test of memory: $HYPERCORE_BUNDLE, or a new one. An agent that runs from the sources lacks
 * the flags of tools/deno-flags, so V8 lets its heap grow severalfold between two collections.
 */
export async function bundleOfUsers(): Promise<{ dir: string } & AsyncDisposable> {
  const given = Deno.env.get("HYPERCORE_BUNDLE");
  if (given !== undefined) return { dir: given, async [Symbol.asyncDispose]() {} };
  const dir = await makeStateDir("hc-bundle-");
  await using undo = new AsyncDisposableStack();
  undo.defer(() => removeAll(dir));
  await promisify(execFile)("env", ["HYPERCORE_BUILD=bundle", "tools/build.sh", dir]);
  return Object.assign(undo.move(), { dir });
}

/** Loads an image on all agents, and returns a client of each with a token for the scope of {@linkcode POOL}. */
export async function tenantOf(agents: readonly LiveAgent[]): Promise<SandboxClient[]> {
  for (const agent of agents) await agent.load(busyboxImage(), "busybox:1");
  const token = await agents[0].ok("token", "create", "acme", "--role", "operate", "--scope", "acme-*");
  const clients = agents.map((agent) => SandboxClient.on(agent, token.trim()));
  for (const client of clients) {
    await until("the token is known", async () => (await client.request("GET /v1/vms")).status === 200);
  }
  return clients;
}

/** Creates a pool of small containers, and waits until it is full. */
export async function fillPool(
  agents: readonly LiveAgent[],
  { size, flags = [] }: { size: number; flags?: string[] },
): Promise<void> {
  const small = ["--runtime", "runc", "--mem", "32", "--cpu", "0.5", "--disk", "16m"];
  await agents[0].ok("spawn", "busybox:1", "--name", POOL, "--pool", `${size}`, ...small, ...flags);
  for (const agent of agents) await untilReady(agent, size);
}

/** Waits until an agent has this number of ready members. */
export async function untilReady(agent: LiveAgent, count: number): Promise<void> {
  const line = `hypercore_pool_ready_members{pool="${POOL}"} ${count}\n`;
  await until(
    `${agent.name} has ${count} ready members`,
    async () => (await agent.metrics()).includes(line),
    SETTLE_MS,
  );
}
