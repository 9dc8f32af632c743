import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { busyboxImage } from "../../support/images.ts";
import { SandboxClient } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";

export const POOL = "acme-base";
/** Time within which a busy machine fills a pool or removes its sandboxes, in milliseconds. */
export const SETTLE_MS = 300_000;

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
