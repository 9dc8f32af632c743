import assert from "node:assert/strict";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { until } from "../../../tests/support/until.ts";
import type { VolumeUser } from "../../workloads/volume_provider.ts";
import { abandon } from "./core/epochs.ts";
import { PLAIN } from "./core/mirroring.ts";
import { LEASE_MS } from "./leases.ts";
import { MemoryFence, volumeScene } from "./testing.ts";

const mountOf = (name: string): ContainerMount => ({
  type: "volume",
  name,
  target: "/data",
  isReadOnly: false,
});
const PG = [mountOf("pg")];

/** Three nodes, of which n1 runs the workload `db`, which may fail over. */
async function scene(leaseMs = LEASE_MS) {
  const at = await volumeScene();
  const fence = new MemoryFence();
  const db: VolumeUser = { id: "db", volumes: ["pg"], mayFailOver: true, isRunning: true };
  const interrupted: string[] = [];
  const interrupt = (id: string) => Promise.resolve(void interrupted.push(id));
  const start = () => at.start("n1", { fence, leaseMs, users: () => [db], interrupt });
  const n2 = await at.start("n2");
  await at.start("n3");
  const n1 = await start();
  await until("the volume is usable", () => n1.volumes.acquire(PG).catch(() => undefined));
  const leftMs = () => fence.deadlines.get("db")! - fence.nowMs();
  const register = () => n2.registers.records.registers("pg")[0];
  return { ...at, n1, n2, db, fence, interrupted, restart: start, leftMs, register };
}

Deno.test("a workload stops when its lease ends, and starts only with a majority", async () => {
  await using at = await scene();
  assert(at.leftMs() <= LEASE_MS);
  at.away.add("n1");
  // As during a conversion, which must not renew the lease of the plain directory.
  at.fence.isAnswered = () => true;
  at.fence.skewMs = LEASE_MS;
  await until("it is stopped", () => at.interrupted.includes("db"));
  await assert.rejects(
    at.n1.volumes.requireCurrent(PG),
    /n1 cannot renew its lease with n2 and n3, .* when one of them responds/,
  );
  await assert.rejects(at.n1.volumes.confirm("pg", new AbortController().signal), /no majority/);
  const again = await at.restart();
  await assert.rejects(
    again.volumes.requireCurrent(PG),
    /n1 cannot renew its lease with n2 and n3, .* when one of them responds/,
  );
  at.away.clear();
  await again.volumes.requireCurrent(PG);
  assert(at.leftMs() > 0);
});

Deno.test("answered heartbeats renew the lease of a mirrored volume without a majority", async () => {
  await using at = await scene();
  await at.n1.registers.change(at.register(), (value) => {
    const own = { id: value.copyId, nodeId: value.holder, nodeName: value.holderName, isInSync: true };
    return { ...value, mirroring: { ...PLAIN, wanted: 2, copies: [own] } };
  });
  await at.n1.volumes.requireCurrent(PG);
  let looks = 0;
  at.fence.isAnswered = () => ++looks > 0;
  at.away.add("n1");
  at.fence.skewMs = 10 * LEASE_MS;
  await until("the agent has found its deadline passed", () => looks > 0);
  const { volumes } = await at.restart();
  looks = 0;
  await until("so has the next agent", () => looks > 0);
  await volumes.requireCurrent(PG);
  assert.equal(at.interrupted.length, 0);
  at.fence.isAnswered = () => false;
  await until("it is stopped", () => at.interrupted.includes("db"));
  await assert.rejects(volumes.requireCurrent(PG), /cannot renew its lease/);
});

Deno.test("a restore by node lost waits until the lease of the old primary has ended", async () => {
  await using at = await scene(1_000);
  const fill = (dir: string) => Deno.mkdir(`${dir}/data`);
  const content = { workload: "", target: "", fill };
  const register = await at.n2.registers.change(at.register(), abandon);
  await at.n2.volumes.restores.replaceAbandoned([{ register, content, atMs: 1 }]);
  assert(at.leftMs() < 0);
});

Deno.test("an agent that stops extends its leases, and the next one shortens them", async () => {
  await using at = await scene();
  await at.stop("n1");
  assert(at.leftMs() > LEASE_MS && at.register().leaseMs >= at.leftMs());
  at.away.add("n1");
  const { volumes } = await at.restart();
  await assert.rejects(volumes.requireCurrent(PG), /cannot renew its lease/);
  assert(at.leftMs() > LEASE_MS, "the deadline of the previous agent remains");
  at.away.clear();
  await until("the lease is short again", () => at.register().leaseMs === LEASE_MS);
  assert(at.leftMs() <= LEASE_MS);
  assert.deepEqual(at.interrupted, []);
});

Deno.test("an agent that stops tries again if the voters do not answer at first", async () => {
  await using at = await scene();
  at.away.add("n1");
  const stopping = at.stop("n1");
  await until("it has asked", () => at.lostCalls.includes("vote"));
  at.away.clear();
  await stopping;
  assert(at.leftMs() > LEASE_MS);
});

Deno.test("a volume that no longer fails over needs no lease", async () => {
  await using at = await scene();
  at.db.mayFailOver = false;
  await at.n1.volumes.requireCurrent(PG);
  assert.deepEqual([at.register().leaseMs, at.fence.deadlines.size], [0, 0]);
  at.away.add("n1");
  await (await at.restart()).volumes.requireCurrent(PG);
});

Deno.test("one call to one voter renews all leases of a node", async () => {
  await using at = await scene(2_000);
  const names = ["pg", "a", "b", "c"];
  at.db.volumes = names;
  await until("all are leased", () => at.n1.volumes.acquire(names.map(mountOf)).catch(() => undefined));
  await until("renewals are all that is sent", () => {
    const last = at.calls.slice(-3);
    return /^n1 renew/.test(last[0]) && new Set(last).size === 1;
  });
});
