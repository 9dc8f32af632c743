import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { MAX_SERVICES, ServiceCounters } from "../../proxy/telemetry/service_requests.ts";
import { drain, request, settle, startManager } from "../../workloads/testing.ts";
import { ServiceMetrics, type ServiceMetricsOptions, SWEEP_MS } from "./service_metrics.ts";

const WEB = 'application="shop",service="web"';
const replica = (slot: number) =>
  request({ replica: { application: "shop", service: "web", slot, slotId: `shop.web/${slot}` } });

/** Returns the metrics of a manager with fakes, not yet started. The cluster has the workloads in `elsewhere`. */
async function open() {
  const parts = await startManager();
  const counters = new ServiceCounters();
  const elsewhere: { workload: { id: string; sourceRequest: ReturnType<typeof request> } }[] = [];
  const instances = (id: string) => elsewhere.filter(({ workload }) => workload.id === id);
  const metrics = new ServiceMetrics({
    ...parts,
    proxy: { takeServiceRequests: () => Promise.resolve(counters.take()) },
    core: fake<ServiceMetricsOptions["core"]>({ list: () => elsewhere, reads: { instances } }),
    log: silentLog,
  });
  const lines = async () => (await metrics.text()).split("\n").filter((line) => /^\w/.test(line));
  const value = async (name: string, labels = WEB) =>
    (await lines()).find((line) => line.startsWith(`hypercore_service_${name}{${labels}} `))?.split(" ")[1];
  const dispose = async () => {
    await metrics[Symbol.asyncDispose]();
    await parts.manager[Symbol.asyncDispose]();
  };
  return { ...parts, counters, elsewhere, metrics, lines, value, [Symbol.asyncDispose]: dispose };
}

Deno.test("a service's counters span restarts and replaced replicas", async () => {
  await using test = await open();
  const { manager, engine, clock, value } = test;
  test.metrics.start();
  const [first, second] = [await manager.spawn(replica(1)), await manager.spawn(replica(2))];
  for (const { id } of [first, second]) engine.use(id, { cpuUs: 1e6, memoryBytes: 100 });
  assert.deepEqual([await value("cpu_seconds_total"), await value("memory_bytes")], ["2", "200"]);

  engine.use(first.id, { cpuUs: 3e6 });
  engine.exit(first.id, 1);
  await settle();
  assert.equal(await value("cpu_seconds_total"), "4", "the end of a run counts, although no scrape saw it");
  clock.advance(1_000);
  await settle();
  engine.use(first.id, { cpuUs: 5e6 });
  assert.deepEqual([await value("cpu_seconds_total"), await value("restarts_total")], ["9", "1"]);

  engine.use(first.id, { cpuUs: 6e6 });
  await drain(clock, manager.stop(first.id));
  await settle();
  assert.deepEqual([await value("cpu_seconds_total"), await value("restarts_total")], ["10", "1"]);
  assert.equal(await value("memory_bytes"), "100");
});

Deno.test("CPU time from before the agent's start is not counted again", async () => {
  await using test = await open();
  const { id } = await test.manager.spawn(request({ name: "solo" }));
  const cpu = () => test.value("cpu_seconds_total", 'application="solo",service="solo"');
  test.engine.use(id, { cpuUs: 500e6 });
  test.metrics.start();
  assert.equal(await cpu(), "0");
  test.engine.use(id, { cpuUs: 502e6 });
  assert.equal(await cpu(), "2");
});

Deno.test("a service's requests add up until the service is removed", async () => {
  using time = new FakeTime();
  await using test = await open();
  const { counters, elsewhere, value } = test;
  const sweepTwice = async () => {
    await time.tick(SWEEP_MS);
    await time.tick(SWEEP_MS);
  };
  test.metrics.start();
  elsewhere.push({ workload: { id: "aaaaaaaaaaaa", sourceRequest: replica(1) } });
  counters.observe("shop/web", 200, 20);
  counters.observe("removed", 200, 20);
  assert.equal(await value("requests_total", `${WEB},code="2xx"`), "1");
  counters.observe("aaaaaaaaaaaa", 204, 60_000);
  counters.observe("shop/web", 101, 60_000);
  await sweepTwice();
  assert.equal(await value("requests_total", `${WEB},code="2xx"`), "2");
  const bucket = (le: string) => value("request_duration_seconds_bucket", `${WEB},le="${le}"`);
  assert.deepEqual([await bucket("0.005"), await bucket("10"), await bucket("+Inf")], ["0", "1", "2"]);
  elsewhere.pop();
  await sweepTwice();
  assert.deepEqual(await test.lines(), []);
});

Deno.test("services beyond the limit share their series, and lose no request", async () => {
  await using test = await open();
  for (const round of ["a", "b"]) {
    for (let i = 0; i < MAX_SERVICES + 5; i++) test.counters.observe(`${round}${i}/web`, 200, 1);
    assert.equal((await test.lines()).length, 19 * (MAX_SERVICES + 1));
  }
  const others = await test.value("requests_total", 'application="(other)",service="(other)",code="2xx"');
  assert.equal(others, `${MAX_SERVICES + 10}`);
});
