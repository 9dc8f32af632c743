import assert from "node:assert/strict";
import {
  HISTORY_MINUTES,
  MAX_SERIES,
  type Measurement,
  metricsBetween,
  MetricsHistory,
} from "./local_metrics.ts";

const NONE = { cpus: 0, memoryMib: 0, requests: 0, errors: 0, p95Ms: 0 };

Deno.test("the history has one value per minute, and zero for missing ones", () => {
  const history = new MetricsHistory();
  const cpusAt = (minute: number) => history.read("a", minute)!.cpus;
  assert.equal(history.read("a", 1000), undefined);
  history.add("a", 1000, { ...NONE, cpus: 1 });
  history.add("a", 1003, { ...NONE, cpus: 4, errors: 7 });
  assert.deepEqual(cpusAt(1004).slice(-6), [0, 1, 0, 0, 4, 0]);
  assert.deepEqual(history.read("a", 1003)!.errors.slice(-2), [0, 7]);
  // A later minute in the same place of the ring replaces the earlier one.
  history.add("a", 1000 + HISTORY_MINUTES, { ...NONE, cpus: 9 });
  assert.deepEqual(cpusAt(1000 + HISTORY_MINUTES), [0, 0, 4, ...new Array(HISTORY_MINUTES - 4).fill(0), 9]);
  assert.deepEqual(new Set(cpusAt(1000 + 2 * HISTORY_MINUTES)), new Set([0]));
  history.prune(1000 + 2 * HISTORY_MINUTES);
  assert.equal(history.read("a", 1000), undefined);
});

Deno.test("a new history starts after the clock was set back", () => {
  const history = new MetricsHistory();
  history.add("a", 1_000_000, { ...NONE, cpus: 1 });
  history.add("a", 1_000, { ...NONE, cpus: 2 });
  history.add("a", 1_001, { ...NONE, cpus: 3 });
  assert.deepEqual(history.read("a", 1_001)!.cpus.slice(-3), [0, 2, 3]);
});

Deno.test("rule 8: metrics are kept for a limited number of workloads", () => {
  const history = new MetricsHistory();
  for (let n = 0; n < MAX_SERIES; n++) history.add(`${n}`, 1, NONE);
  history.add("0", 2, NONE);
  history.add("one more", 2, NONE);
  assert.equal(history.read("1", 2), undefined);
  assert.ok(history.read("0", 2) && history.read("2", 2));
});

Deno.test("metrics are averages between two measurements, also after a restart", () => {
  const machine = { cpus: 4, busyMs: 1_000, memoryBytes: 100, usedMemoryBytes: 50 };
  const requests = (count: number, errors: number) => ({
    count,
    errors,
    durations: Uint32Array.of(0, count),
  });
  const before: Measurement = {
    atMs: 0,
    machine,
    usage: new Map([
      ["a", { clockUs: 0, cpuUs: 5_000_000, memoryBytes: 1 }],
      ["restarted", { clockUs: 0, cpuUs: 9_000_000, memoryBytes: 1 }],
    ]),
    requests: new Map([["a", requests(100, 10)], ["elsewhere", requests(5, 0)], ["idle", requests(5, 0)]]),
  };
  const now: Measurement = {
    atMs: 10_000,
    machine: { ...machine, busyMs: 21_000 },
    usage: new Map([
      ["a", { clockUs: 10_000_000, cpuUs: 10_000_000, memoryBytes: 7 }],
      ["restarted", { clockUs: 10_000_000, cpuUs: 1_000_000, memoryBytes: 8 }],
      ["new", { clockUs: 10_000_000, cpuUs: 1_000_000, memoryBytes: 9 }],
    ]),
    requests: new Map([["a", requests(150, 15)], ["elsewhere", requests(15, 0)], ["idle", requests(5, 0)]]),
  };
  const { busyCpus, workloads } = metricsBetween(before, now);
  assert.equal(busyCpus, 2);
  assert.equal(metricsBetween(before, { ...now, atMs: 4_400 }).busyCpus, 4, "at most all CPUs are busy");
  assert.deepEqual(
    workloads.map(({ id, cpus, memoryBytes, requests, errors }) => [id, cpus, memoryBytes, requests, errors]),
    [["a", 0.5, 7n, 5, 0.5], ["restarted", 0.1, 8n, 0, 0], ["new", 0, 9n, 0, 0], ["elsewhere", 0, 0n, 1, 0]],
  );
});
