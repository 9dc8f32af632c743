import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { LiveAgent } from "./live_agent.ts";

/** Name of the image of {@linkcode sharedAgent}: that of `busyboxImage`. */
export const IMAGE = "test/web:1";

let shared: LiveAgent | undefined;

/**
 * Returns an agent with the default flags and {@linkcode IMAGE}, and without workloads. All tests of a process share it. They may kill and
 * restart it, but need an agent of their own to change its flags, its host or that image.
 */
export async function sharedAgent(): Promise<LiveAgent> {
  if (shared === undefined) {
    shared = await LiveAgent.start();
    await shared.load(busyboxImage(), IMAGE);
  }
  return shared;
}

Deno.test.afterEach(async () => {
  if (shared === undefined) return;
  try {
    await stopWorkloads(shared);
  } catch {
    await discard(); // a test has failed while the agent was down
  }
});
Deno.test.afterAll(discard);

async function stopWorkloads(agent: LiveAgent): Promise<void> {
  const ids = (await agent.list()).map(({ id }) => String(id));
  if (ids.length === 0) return;
  await agent.ok("stop", "--grace", "0", ...ids);
  await until("no workload is left", async () => (await agent.list()).length === 0);
}

async function discard(): Promise<void> {
  await using _agent = shared;
  shared = undefined;
}
