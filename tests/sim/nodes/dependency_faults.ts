import assert from "node:assert/strict";
import { DEPENDENCY_READY_MS } from "../../../agent/cluster/core/limits.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import type { Fault } from "./faults.ts";
import type { Machine } from "./machine.ts";
import type { Roles, World } from "./world.ts";

/** Time in which a replica fails over if it waits for nothing, milliseconds. */
const FAILOVER_MS = 30_000;

/** Failovers of the application "site", whose service "front" needs a healthy "back". */
export const OF_DEPENDENCIES = {
  "a service fails over with a dependency that is slow to become healthy": {
    maxWaitMs: FAILOVER_MS,
    async story(world, roles) {
      const site = await failOverSite(world, roles);
      site.setHealthy(true);
      await world.pass(FAILOVER_MS);
      assert(site.runs("front"), "the service does not follow its dependency");
    },
  },
  "a service fails over with a dependency that never becomes healthy": {
    maxWaitMs: FAILOVER_MS,
    async story(world, roles) {
      const site = await failOverSite(world, roles);
      await world.pass(DEPENDENCY_READY_MS);
      assert(site.runs("front"), "the service waits for ever");
      site.setHealthy(true);
    },
  },
} satisfies Record<string, Fault>;

/** Lets the machine with both services die. Returns once "back" has run elsewhere for a while, without passing its health check. */
async function failOverSite(world: World, { holder, third: victim }: Roles) {
  const survivors = world.machines.filter((machine) => machine !== victim);
  const setHealthy = (isHealthy: boolean) => {
    for (const { containers } of survivors) {
      containers.onExec = withoutShell(() => ({ output: "", exitCode: isHealthy ? 0 : 1 }));
    }
  };
  const runs = (service: string) => survivors.some(({ containers }) => containers.runs(`web-${service}`));
  for (const { name } of survivors) {
    assert(await world.operate(victim, `node cordon ${name}`), "cordon fails");
  }
  await deploySite(world, victim);
  for (const { name } of survivors) {
    assert(await world.operate(victim, `node uncordon ${name}`), "uncordon fails");
  }
  world.afterRound = async () => assert(await world.operate(holder, "down site"), "the site stays");
  await world.pass(FAILOVER_MS);
  setHealthy(false);
  victim.powerOff();
  await world.pass(2 * FAILOVER_MS);
  assert.deepEqual([runs("back"), runs("front")], [true, false]);
  return { setHealthy, runs };
}

async function deploySite(world: World, machine: Machine): Promise<void> {
  const healthcheck = { test: ["CMD", "ready"], interval: "10s", retries: 100 };
  const services = {
    back: { image: "web-back:1", restart: "always", healthcheck },
    front: {
      image: "web-front:1",
      restart: "always",
      depends_on: { back: { condition: "service_healthy" } },
    },
  };
  machine.disk.put("/site.yaml", JSON.stringify({ name: "site", services }));
  assert(await world.operate(machine, "deploy -f site.yaml --yes"), "the site does not start");
}
