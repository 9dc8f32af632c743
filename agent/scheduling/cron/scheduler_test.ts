import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { CronTimes } from "./cron_times.ts";
import { ScheduleRecords } from "./schedule_records.ts";
import { CLOCK_WAIT_MS, MAX_ENDED_RUNS, Scheduler, type SchedulerOptions } from "./scheduler.ts";

const HOUR_MS = 3_600_000;

/** Returns a scheduler with an hourly schedule `s`, and what it uses. */
async function startScheduler(parts: Partial<SchedulerOptions> = {}) {
  const schedules = new ScheduleRecords(await memoryStore());
  const request = create(VmSpawnRequestSchema, { imageRef: "a:1" });
  await schedules.add({
    id: "s",
    times: new CronTimes("@hourly", "UTC"),
    createdAtMs: 0,
    createdBy: "",
    sharedWrites: [],
    request,
  });
  const runs: ListedInstance[] = [];
  const clock = { nowMs: 0 };
  const closing = new AbortController();
  const scheduler = new Scheduler({
    nodeId: "n1",
    nodeName: "n1",
    schedules,
    electors: { rank: () => 0, obstacle: undefined, objection: () => Promise.resolve(undefined) },
    recordSync: { isBehind: false },
    core: { list: () => runs.toSorted((a, b) => hourOf(a) - hourOf(b)), unreachable: () => [] },
    spawn({ job, requestId }) {
      const workload = { id: requestId, status: "completed" as const, sourceRequest: { job } };
      runs.push(fake<ListedInstance>({ isLive: true, workload }));
      return Promise.resolve();
    },
    runService: () => assert.fail("no service has a schedule"),
    stop(id) {
      runs.splice(runs.findIndex(({ workload }) => workload.id === id), 1);
      return Promise.resolve();
    },
    events: { emit: () => {} },
    scheduleClock: () => clock.nowMs,
    signal: closing.signal,
    log: silentLog,
    ...parts,
  });
  return {
    schedules,
    runs,
    [Symbol.dispose]() {
      closing.abort();
      scheduler[Symbol.dispose]();
    },
    async checkAt(hour: number) {
      clock.nowMs = hour * HOUR_MS;
      await scheduler.check();
    },
  };
}

function hourOf({ workload }: ListedInstance): number {
  return Number(workload.sourceRequest!.job!.dueMs) / HOUR_MS;
}

Deno.test("rule 8: the number of ended runs of a schedule is limited; the oldest are removed", async () => {
  using test = await startScheduler();
  for (let hour = 1; hour <= MAX_ENDED_RUNS + 2; hour++) await test.checkAt(hour);
  assert.deepEqual(test.runs.map(hourOf), [3, 4, 5]);
});

Deno.test("the runs of a clock that was ahead do not displace later ones", async () => {
  using test = await startScheduler();
  for (const hour of [9_001, 9_002, 9_003]) {
    const workload = {
      id: `${hour}`,
      status: "completed" as const,
      sourceRequest: { job: { scheduleId: "s", dueMs: BigInt(hour * HOUR_MS) } },
    };
    test.runs.push(fake<ListedInstance>({ isLive: true, workload }));
  }
  for (let hour = 1; hour <= MAX_ENDED_RUNS; hour++) await test.checkAt(hour);
  assert.deepEqual(test.runs.map(hourOf), [1, 2, 3]);
});

Deno.test("a run whose node failed while it started the run is missed, not repeated", async () => {
  using test = await startScheduler();
  const run = { dueMs: HOUR_MS, settledMs: HOUR_MS, problem: "", missed: 0 };
  // As left by an agent that was killed.
  await test.schedules.settle("s", { ...run, isStarting: true });
  const { nodeId } = test.schedules.lastRun("s")!;
  using other = await startScheduler({ nodeId, schedules: test.schedules });
  await other.checkAt(1.001);
  assert.deepEqual(other.runs, []);
  assert.match(test.schedules.lastRun("s")!.problem, /a node failed/);
  await other.checkAt(2);
  assert.equal(other.runs.length, 1);
});

Deno.test("runs that cannot start are counted until one starts", async () => {
  let hasCapacity = false;
  using test = await startScheduler({
    spawn: () => hasCapacity ? Promise.resolve() : Promise.reject(new Error("no room")),
  });
  for (const hour of [1, 2.5, 3]) await test.checkAt(hour);
  assert.equal(test.schedules.lastRun("s")!.missed, 3);
  hasCapacity = true;
  await test.checkAt(4);
  assert.equal(test.schedules.lastRun("s")!.missed, 0);
});

Deno.test("a run that two nodes find missed at the same time is counted once", async () => {
  const first = { dueMs: HOUR_MS, settledMs: 1.4 * HOUR_MS, problem: "late", missed: 1, isStarting: false };
  const objection = () => test.schedules.settle("s", first).then(() => undefined);
  using test: Awaited<ReturnType<typeof startScheduler>> = await startScheduler({
    electors: { rank: () => 0, obstacle: undefined, objection },
  });
  await test.checkAt(1.5);
  assert.equal(test.schedules.lastRun("s")!.missed, 1);
});

Deno.test("a run that starts slowly does not undo the decisions about later runs", async () => {
  const later = { dueMs: 2 * HOUR_MS, settledMs: 2 * HOUR_MS, problem: "late", missed: 1, isStarting: false };
  using test = await startScheduler({ spawn: () => test.schedules.settle("s", later) });
  await test.checkAt(1);
  assert.equal(test.schedules.lastRun("s")!.dueMs, later.dueMs);
});

Deno.test("runs that were decided while the clock was ahead start when they are due", async () => {
  using test = await startScheduler();
  await test.checkAt(5.5); // the right time is 2:30
  assert.match(test.schedules.lastRun("s")!.problem, /in time/);
  await test.checkAt(2.5);
  await test.checkAt(2.5 + CLOCK_WAIT_MS / HOUR_MS - 0.001);
  assert.ok(test.schedules.lastRun("s")!.settledMs > 5 * HOUR_MS, "this clock could be the wrong one");
  await test.checkAt(2.5 + CLOCK_WAIT_MS / HOUR_MS);
  await test.checkAt(3);
  assert.deepEqual(test.runs.map(({ workload }) => Number(workload.sourceRequest!.job!.dueMs)), [
    3 * HOUR_MS,
  ]);
});

Deno.test("a schedule that was created while the clock was ahead runs", async () => {
  using test = await startScheduler();
  await test.schedules.add({ ...test.schedules.list()[0], id: "ahead", createdAtMs: 9_000 * HOUR_MS });
  for (const hour of [0.5, 0.5 + CLOCK_WAIT_MS / HOUR_MS, 1]) await test.checkAt(hour);
  assert.equal(test.schedules.lastRun("ahead")?.dueMs, HOUR_MS);
});
