import assert from "node:assert/strict";
import { Registry } from "prom-client";
import { fake } from "../../tests/support/fake.ts";
import { Bench, local, START_MS, workload } from "../cluster/core/testing.ts";
import { addClusterMetrics, type Cluster } from "../cluster/state/mod.ts";
import { Counters, sumStats } from "../proxy/telemetry/counters.ts";
import { addRequestMetrics, proxyText } from "./metrics.ts";

Deno.test("cluster metrics count the core's events", async () => {
  const bench = new Bench();
  const a = bench.add("a", { respawn: true });
  const b = bench.add("b", { respawn: true });
  bench.feed("a", a.localChanged(START_MS, local([])));
  bench.feed("b", b.localChanged(START_MS, local([workload("aaaaaaaaaaaa")])));
  bench.advance(30_000);
  bench.cut.add("b");
  bench.setStatus("b", "failed");
  bench.advance(30_000);

  const registry = new Registry();
  const membership = { members: () => new Map(), serf: { queueDepth: { total: 3 }, droppedBroadcasts: 4 } };
  const events = { readers: 2, cutOff: 5 };
  addClusterMetrics(registry, fake<Cluster>({ membership, core: a, events }));
  const body = await registry.metrics();
  const value = (name: string) => Number(body.match(new RegExp(`^${name} (.*)$`, "m"))?.[1]);
  assert.equal(value("hypercore_serf_queue_depth"), 3);
  assert.equal(value("hypercore_event_readers"), 2);
  assert.equal(value("hypercore_event_readers_cut_off_total"), 5);
  assert.equal(value("hypercore_reschedules_total"), 1);
  assert.equal(value("hypercore_copies_ended_total"), 0);
  assert.equal(value("hypercore_broadcast_skipped_total"), 4, "heartbeats do not count");
});

Deno.test("proxy metrics sum refused and cut connections over all workers", () => {
  const one = Object.assign(new Counters(), {
    refused: 1,
    cut: 2,
    hopsSent: 3,
    hopsReceived: 4,
    hopsRefused: 5,
  });
  const body = proxyText(sumStats([one.snapshot(), one.snapshot()]));
  const value = (name: string) => Number(body.match(new RegExp(`^hypercore_proxy_${name} (.*)$`, "m"))?.[1]);
  assert.equal(value("refused_connections_total"), 2);
  assert.equal(value("cut_connections_total"), 4);
  assert.equal(value("hops_sent_total"), 6);
  assert.equal(value("hops_received_total"), 8);
  assert.equal(value("hops_refused_total"), 10);
});

Deno.test("requests are counted by workload over all proxy threads", async () => {
  const registry = new Registry();
  const of = (id: string, count: number, errors: number) => ({
    ...{ id, count, errors, durations: new Uint32Array() },
  });
  let threads = [of("a", 10, 2), of("b", 10, 0), of("a", 5, 1)];
  addRequestMetrics(registry, { requests: () => Promise.resolve(threads) });
  const lines = async () => (await registry.metrics()).split("\n").filter((line) => /^\w/.test(line));
  assert.deepEqual(await lines(), [
    'hypercore_workload_requests_total{workload="a",outcome="ok"} 12',
    'hypercore_workload_requests_total{workload="a",outcome="failed"} 3',
    'hypercore_workload_requests_total{workload="b",outcome="ok"} 10',
    'hypercore_workload_requests_total{workload="b",outcome="failed"} 0',
  ]);
  threads = [];
  assert.deepEqual(await lines(), [], "the workloads have stopped");
});
