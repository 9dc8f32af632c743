/** What a mirrored site notices of pauses, cuts and slow links: a part of `make test-long NAME=mirrors`. */
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { isFrozen } from "../../../runtime/container/frozen.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { untilInSync, volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { busyboxImage } from "../../support/images.ts";

const VOLUME = "site_data";
const COMPOSE = `
services:
  web:
    image: site:1
    restart: always
    command: [sh, -c, "while sleep 0.2; do echo upload >/data/latest; done"]
    healthcheck: { test: "true", interval: 1s, timeout: 30s, retries: 1 }
    volumes: ["data:/data"]
volumes:
  data:
    x-hypercore: { copies: 2, size: 256m }
`;
const IMPORT =
  "while [ ! -e /tmp/end ]; do busybox dd if=/dev/urandom of=/data/import bs=1M count=8 conv=fsync; done";
/** Longer than the watchdog waits for a heartbeat, milliseconds. */
const SETTLE_MS = 6_000;

Deno.test("a mirrored site is frozen only while it cannot reach its copies", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"], isUrgent: true });
  const { agents, lan } = cluster;
  for (const agent of agents) await agent.load(busyboxImage(), "site:1");
  await Deno.writeTextFile(`${agents[0].dir}/compose.yaml`, COMPOSE);
  await agents[0].ok("deploy", "--yes", "-p", "site", "-f", `${agents[0].dir}/compose.yaml`);
  const inSync = (count: number, via = agents[0]) => untilInSync(cluster, { name: VOLUME, count, via });
  const [primary, mirror, spare] = await inSync(3);
  const id = (await primary.list())[0].id as string;
  const container = { namespace: primary.namespace, id };
  const shims = primary.shimPids(id);
  const assertUntouched = async () => {
    const [{ status, restarts, health }] = await primary.list();
    assert.deepEqual([status, restarts, health, primary.shimPids(id)], ["running", 0, "healthy", shims]);
  };
  const cutOff = (agent: LiveAgent) =>
    lan.cut([agents.indexOf(agent)], [...agents.keys()].filter((index) => agents[index] !== agent));
  const unnoticed = (name: string, disturb: () => Promise<void>) =>
    step(t, name, async () => {
      let wasFrozen = false;
      const watch = setInterval(() => wasFrozen ||= isFrozen(container), 20);
      await disturb().then(() => setTimeout(SETTLE_MS)).finally(() => clearInterval(watch));
      assert.ok(!wasFrozen, await cluster.logs());
      await assertUntouched();
      await inSync(3);
    });

  for (const [role, agent] of Object.entries({ primary, mirror })) {
    await unnoticed(`a pause of 2 s in the network of the ${role} freezes and stops nothing`, async () => {
      await Promise.all([cutOff(agent), setTimeout(2_000)]);
      await lan.heal();
    });
  }
  for (const signal of ["SIGTERM", "SIGKILL"] as const) {
    await unnoticed(`nor does a restart of the agent after ${signal}`, async () => {
      await primary.end(signal);
      await setTimeout(SETTLE_MS);
      await primary.run();
      await cluster.isWhole();
    });
  }

  await step(t, "the site continues without a mirror that is cut off", async () => {
    await cutOff(spare);
    await inSync(2, primary);
    await primary.ok("exec", "site/web", "sync", "/data/latest");
    await assertUntouched();
    await cluster.heal();
    await inSync(3);
  });

  await step(t, "a slow spare is dropped, reported, and resynced later", async () => {
    await using limit = new AsyncDisposableStack();
    limit.use(await lan.limitInput(agents.indexOf(spare), "4mbit"));
    const imported = primary.cli(["exec", "site/web", "sh", "-c", IMPORT]);
    await cluster.until("the spare is too slow", async () => {
      const [{ copies = [] }] = await volumesOn(mirror);
      return copies.some(({ node, state }) => node === spare.name && state === "too slow");
    });
    assert.match(
      (await mirror.cli(["check"])).out,
      new RegExp(`2 of 3 copies in sync, ${spare.name} is too slow`),
    );
    await primary.ok("exec", "site/web", "touch", "/tmp/end");
    assert.equal((await imported).code, 0);
    await limit.disposeAsync();
    await inSync(3);
    await assertUntouched();
  });

  await step(t, "a primary that is cut off freezes the site, also without its agent", async () => {
    await primary.end("SIGKILL");
    await cutOff(primary);
    await cluster.until("the site is frozen", () => isFrozen(container));
    await cluster.until(
      "a mirror takes over",
      async () => (await volumesOn(mirror))[0].node !== primary.name,
    );
    await lan.heal();
    await primary.run();
    await cluster.until("the frozen instance is removed", () => primary.shimPids(id).length === 0);
    await inSync(3);
  });
});
