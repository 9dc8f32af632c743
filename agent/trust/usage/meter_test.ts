import assert from "node:assert/strict";
import { silentLog as log } from "../../../runtime/lib/log.ts";
import type { LinkTraffic } from "../../../runtime/contract/link_traffic.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import type { ProofBody } from "../proof/body.ts";
import { signBody } from "../proof/entry.ts";
import { ProofLogs } from "../proof/log.ts";
import { firstBody } from "../proof/testing.ts";
import { SETTLE_MS } from "./clock.ts";
import { gapsOf } from "./gaps.ts";
import { Ledger, MAX_NAMES_PER_DAY, OTHER_NAMES } from "./ledger.ts";
import { Meter } from "./meter.ts";
import { usageName } from "./proof_cursor.ts";
import { DAY_MS, HOUR_MS, readUsage, RETENTION_MS, type UsageBody } from "./record.ts";
import { EXPIRY_PAUSE_MS, UsageStore } from "./store.ts";
import { UsageTotals } from "./totals.ts";

const DAY = Date.UTC(2027, 0, 5);
const GIB = 2 ** 30;
const ALWAYS = { sinceMs: 0, untilMs: DAY + 1_000 * DAY_MS };

/** A node's proof logs and meter in a temporary directory, with a clock that the test sets. */
class Bench implements Disposable {
  readonly dir = Deno.makeTempDirSync();
  readonly identity = memoryIdentity();
  readonly logs = new ProofLogs({ dir: `${this.dir}/proofs`, log });
  /** The true time, and by how much the node's clock is ahead. */
  nowMs = DAY;
  skewMs = 0;
  purgedMs = 0;
  store!: UsageStore;
  meter!: Meter;

  /** Starts an agent. Whatever the previous one has not saved is lost, as in a crash. */
  async start(maxBytes?: number): Promise<this> {
    this.store = await UsageStore.open(`${this.dir}/usage`, { log, maxBytes });
    this.meter = await Meter.open({
      path: `${this.dir}/usage/meter.json`,
      identity: this.identity,
      nodeName: "n1",
      logs: this.logs,
      store: this.store,
      owners: {
        ownedSinceMs: (_name, atMs = Infinity) => atMs >= this.purgedMs ? this.purgedMs : 0,
        patternOf: () => undefined,
      },
      nameOf: (id) => id === "live" ? "shop" : undefined,
      proofIntervalMs: 60_000,
      startedMs: this.nowMs + this.skewMs,
      nowMs: () => this.nowMs + this.skewMs,
      steadyMs: () => this.nowMs,
      log,
    });
    return this;
  }

  /** Appends a proof of a run that has used half a CPU and 1 GiB since `startedMs`. */
  async prove(
    name: string,
    { startedMs = DAY, ...fields }: Partial<ProofBody> & { startedMs?: number } = {},
  ) {
    const proofs = await this.logs.open(name.replace("/", "-").replace(/.*--/, ""));
    const wall_ms = this.nowMs - startedMs;
    const body = firstBody(this.identity.nodeId, {
      kind: "interval",
      seq: (proofs.tail?.body.seq ?? 0) + 1,
      at_ms: Math.max(proofs.tail?.body.at_ms ?? 0, this.nowMs + this.skewMs),
      started_at_ms: startedMs,
      wall_ms,
      cpu_us: wall_ms * 500,
      memory_bytes: GIB,
      ...fields,
    });
    await proofs.append({ ...signBody(body, this.identity), ...(!proofs.tail && { spec: { name } }) }, this);
  }

  /** Saves, and returns the verified records, oldest first. */
  async bodies(isWanted?: (name: string) => boolean): Promise<UsageBody[]> {
    await this.meter.save();
    const days = this.store.days().sort((a, b) => a.dayMs - b.dayMs);
    const parts = await Promise.all(days.map((day) => Array.fromAsync(this.store.read(day, isWanted))));
    return parts.flat().flatMap(({ records }) => records).map((line) => {
      const read = readUsage(line);
      assert.ok("record" in read, JSON.stringify(read));
      return read.record.body;
    });
  }

  /** Lets minutes pass, in which "blog" runs, and a volume of 1 GiB exists. */
  async run(minutes: number): Promise<void> {
    for (let minute = 0; minute < minutes; minute++) {
      this.nowMs += 60_000;
      await this.prove("blog");
      await this.meter.countVolumes([{ id: "v", name: "blog" }], () => Promise.resolve([GIB]));
      await this.meter.save();
    }
  }

  async totals(period = ALWAYS) {
    const totals = new UsageTotals(period);
    for (const body of await this.bodies()) totals.add(body);
    return totals.list();
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.dir, { recursive: true });
  }
}

Deno.test("usage is spread over hours and days, and added up by application", async () => {
  using bench = await new Bench().start();
  bench.nowMs = DAY + 26 * HOUR_MS;
  for (const name of ["shop/web.1", "shop/db.1", "blog"]) await bench.prove(name);
  const figures = (await bench.totals()).map((each) => [each.name, each.cpuSeconds, each.memoryGibHours]);
  assert.deepEqual(figures, [["blog", 13 * 3_600, 26], ["shop", 26 * 3_600, 52]]);
  const midnight = await bench.totals({ sinceMs: DAY + 23 * HOUR_MS, untilMs: DAY + 25 * HOUR_MS });
  assert.deepEqual(midnight.map(({ runningSeconds }) => runningSeconds), [7_200, 14_400]);
  const links = (await bench.bodies((name) => name === "shop")).map((each) => [each.name, each.prev_day_ms]);
  assert.deepEqual(links, [["shop", 0], ["shop", DAY]]);
});

Deno.test("crashes, restarts and lost state count nothing twice and lose nothing", async () => {
  for (const seed of [1, 2]) {
    let state = seed;
    const random = (limit: number) => (state = state * 48_271 % 2_147_483_647) % limit;
    using bench = await new Bench().start();
    await bench.meter.save();
    let run = { generation: 1, startedMs: DAY };
    for (let step = 0; step < 25; step++) {
      bench.nowMs += 1 + random(3 * HOUR_MS);
      await bench.prove("shop/web.1", run);
      if (random(4) === 0) run = { generation: run.generation + 1, startedMs: bench.nowMs };
      if (random(3) === 0) await bench.meter.save();
      if (random(3) === 0) await bench.start();
    }
    bench.nowMs += 1_000;
    await bench.prove("shop/web.1", run);
    const expected = [(bench.nowMs - DAY) / 1_000, (bench.nowMs - DAY) / 2_000];
    const figures = async () =>
      (await bench.totals()).flatMap((each) => [each.runningSeconds, each.cpuSeconds]);
    bench.nowMs += 1;
    assert.deepEqual(await figures(), expected, `seed ${seed}`);
    await Deno.writeTextFile(`${bench.dir}/usage/meter.json`, "{");
    await bench.start();
    assert.deepEqual(await figures(), expected, `seed ${seed}, without the state`);
  }
});

Deno.test("a suspended microVM uses no time and no memory", async () => {
  using bench = await new Bench().start();
  for (const fields of [{}, { measured: "last" }, { kind: "resume" }, {}] as const) {
    bench.nowMs += HOUR_MS;
    await bench.prove("vm", fields);
  }
  assert.deepEqual((await bench.totals()).map((each) => [each.runningSeconds, each.memoryGibHours]), [[
    10_800,
    3,
  ]]);
});

Deno.test("the time before an upgrade is not counted, and is a gap", async () => {
  using bench = new Bench();
  bench.nowMs += HOUR_MS;
  await bench.prove("blog");
  bench.nowMs += 1;
  await bench.start();
  bench.nowMs = DAY + 2 * HOUR_MS;
  await bench.prove("blog");
  assert.equal((await bench.totals())[0].runningSeconds, 3_600);
  const gaps = gapsOf(
    { id: "1", name: "n1", days: bench.store.days() },
    { period: ALWAYS, nowMs: bench.nowMs },
  );
  assert.deepEqual(gaps.map(({ untilMs }) => untilMs), [DAY + HOUR_MS + 1]);
});

Deno.test("missing days and the time after a node's last sums are gaps", async () => {
  using bench = await new Bench().start();
  bench.nowMs += 3.5 * DAY_MS;
  await bench.meter.save();
  const days = bench.store.days();
  const gaps = (node: Partial<Parameters<typeof gapsOf>[0]>) =>
    gapsOf({ id: "1", name: "n1", days, ...node }, { period: ALWAYS, nowMs: DAY + 5 * DAY_MS })
      .map(({ sinceMs, untilMs }) => [sinceMs, untilMs]);
  assert.deepEqual(gaps({}), []);
  assert.deepEqual(gaps({ days: [days[0], days[3]] }), [[DAY + DAY_MS, DAY + 3 * DAY_MS]]);
  const lost = { problem: "it is lost", endedMs: DAY + 4 * DAY_MS };
  assert.deepEqual(gaps(lost), [[bench.nowMs - 60_000, lost.endedMs]]);
  const future = { ...days[3], dayMs: DAY + 99 * DAY_MS, writtenMs: DAY + 99 * DAY_MS, countedMs: Infinity };
  assert.deepEqual(gaps({ ...lost, days: [...days, future] }), gaps(lost));
  await bench.meter.save({ isLast: true });
  assert.deepEqual(gaps({ ...lost, days: bench.store.days() }), []);
});

Deno.test("two owners of a name in one hour have separate records", async () => {
  using bench = await new Bench().start();
  bench.purgedMs = DAY + 10_000;
  bench.nowMs = DAY + 9_000;
  await bench.prove("shop/web.1");
  bench.nowMs = DAY + 15_000;
  await bench.prove("shop/web.2", { startedMs: DAY + 11_000 });
  const figures = (await bench.totals()).map((each) => [each.ownedSinceMs, each.runningSeconds]);
  assert.deepEqual(figures, [[0, 9], [bench.purgedMs, 4]]);
});

Deno.test("a volume counts once in each hour with a measurement, also if two nodes report it", async () => {
  using bench = await new Bench().start();
  let measured = 0;
  const count = (bytes: number | undefined) =>
    bench.meter.countVolumes([{ id: "v", name: "shop" }], () => (measured++, Promise.resolve([bytes])));
  await count(GIB);
  await count(5 * GIB);
  assert.equal(measured, 1);
  bench.nowMs += 3 * HOUR_MS; // The agent was down for two hours.
  await count(2 * GIB);
  bench.nowMs += HOUR_MS;
  await count(undefined);
  const [body] = await bench.bodies();
  const totals = new UsageTotals(ALWAYS);
  for (const node of ["n1", "n2"]) totals.add({ ...body, node });
  assert.equal(totals.list()[0].volumeGibHours, 1 + 2 + 2);
});

/** Returns the counters of a link that has sent twice what it has received, half of it to the outside. */
function linkOf(id: string, link: string, bytes: number): LinkTraffic {
  const external = { externalInBytes: bytes / 2, externalOutBytes: bytes };
  return { id, link, networkInBytes: bytes, networkOutBytes: 2 * bytes, ...external };
}

Deno.test("traffic is counted across restarts of the agent and new links", async () => {
  using bench = await new Bench().start();
  await bench.prove("live");
  await bench.meter.countTraffic([linkOf("live", "a", 100)]);
  await bench.meter.save();
  await bench.meter.countTraffic([linkOf("live", "a", 150)]);
  await bench.start();
  await bench.meter.countTraffic([linkOf("live", "a", 200), linkOf("live", "b", 300)]);
  await bench.meter.countTraffic([linkOf("live", "b", 310)]);
  const [used] = await bench.totals();
  assert.deepEqual(
    [used.name, used.networkInBytes, used.networkOutBytes, used.externalInBytes, used.externalOutBytes],
    ["shop", 510, 1_020, 255, 510],
  );
});

Deno.test("the traffic of a removed job counts for its name, and survives a crash", async () => {
  using bench = await new Bench().start();
  await bench.prove("shop/job");
  await bench.meter.countTraffic([linkOf("shop-job", "a", GIB), linkOf("starting", "b", 10)]);
  await bench.start();
  assert.deepEqual((await bench.totals()).map((each) => [each.name, each.externalOutBytes]), [["shop", GIB]]);
});

Deno.test("sandboxes count for their pool, without what they used before their claim", async () => {
  using bench = await new Bench().start();
  const [first, second] = ["box--0123456789ab", "box--ba9876543210"];
  bench.nowMs += 3 * HOUR_MS;
  await bench.meter.countTraffic([linkOf("0123456789ab", "a", 1_000)], new Set(["0123456789ab"]));
  await bench.prove(first);
  await bench.meter.save();
  await bench.prove(second, { measured: "none", cpu_us: 0 });
  await bench.prove(second);
  bench.nowMs += 10_000;
  for (const name of [first, second]) await bench.prove(name);
  await bench.meter.countTraffic([linkOf("0123456789ab", "a", 1_100)]);
  const figures = (await bench.totals()).map((
    each,
  ) => [each.name, each.runningSeconds, each.cpuSeconds, each.networkInBytes]);
  assert.deepEqual(figures, [["box", 20, 10, 100]]);
});

Deno.test("limits count while a workload runs, and its files while they are measured", async () => {
  using bench = await new Bench().start();
  const limits = { milli_cpus: 1_500, memory_limit_bytes: 2 * GIB };
  await bench.prove("blog", limits);
  for (const gib of [3, 5, 4]) {
    await bench.meter.countFiles(new Map([["blog", gib * GIB]]));
    bench.nowMs += HOUR_MS;
  }
  await bench.prove("blog", limits);
  await bench.meter.save();
  bench.nowMs += DAY_MS;
  await bench.start();
  await bench.meter.countFiles(new Map([["blog", GIB]]));
  const [used] = await bench.totals();
  assert.deepEqual(
    [used.reservedCpuSeconds, used.reservedMemoryGibHours, used.fileGibHours],
    [16_200, 6, 3 + 4],
  );
});

const WRONG_CLOCKS = [
  { skewMs: -7 * DAY_MS, minutes: 1, restarts: false },
  { skewMs: 7 * DAY_MS, minutes: 1, restarts: false },
  { skewMs: -DAY, minutes: 8, restarts: true },
  { skewMs: 2 * DAY_MS, minutes: 1, restarts: true },
  { skewMs: 2 * HOUR_MS, minutes: 8, restarts: false },
  { skewMs: 100 * DAY_MS, minutes: 6, restarts: false },
];

for (const { skewMs, minutes, restarts } of WRONG_CLOCKS) {
  Deno.test(`a clock that is wrong by ${skewMs / HOUR_MS} h for ${minutes} min changes no bill`, async () => {
    using bench = await new Bench().start();
    await bench.meter.save();
    bench.skewMs = skewMs;
    if (restarts) await bench.start();
    await bench.run(minutes);
    bench.skewMs = 0;
    await bench.run(SETTLE_MS / 60_000 + 2);
    for (const period of [ALWAYS, { sinceMs: DAY, untilMs: DAY + HOUR_MS }]) {
      const figures = (await bench.totals(period)).map((each) => [each.runningSeconds, each.volumeGibHours]);
      assert.deepEqual(figures, [[(bench.nowMs - DAY) / 1_000, 1]]);
    }
  });
}

Deno.test("a run that starts under a wrong clock belongs to the present owner", async () => {
  using bench = await new Bench().start();
  await bench.meter.save();
  bench.purgedMs = DAY - HOUR_MS;
  bench.skewMs = -7 * DAY_MS;
  bench.nowMs += 1_000;
  await bench.prove("blog", { started_at_ms: DAY + bench.skewMs });
  assert.deepEqual((await bench.bodies()).map((each) => [each.owned_since_ms, each.day_ms]), [[
    bench.purgedMs,
    DAY,
  ]]);
});

Deno.test("a clock that stays behind for a day is followed, and earlier sums stay where they are", async () => {
  using bench = await new Bench().start();
  await bench.run(1);
  bench.skewMs = -30 * DAY_MS;
  await bench.meter.save();
  bench.nowMs += DAY_MS;
  await bench.meter.countVolumes([{ id: "w", name: "wiki" }], () => Promise.resolve([GIB]));
  const days = (await bench.bodies()).map(({ name, day_ms }) => [name, (day_ms - DAY) / DAY_MS]);
  assert.deepEqual(days, [["wiki", -29], ["blog", 0]]);
});

Deno.test("days are deleted after 90 days, and the oldest beyond the size limit", async () => {
  using bench = await new Bench().start();
  bench.nowMs += 3 * DAY_MS;
  await bench.meter.save();
  const kept = () => bench.store.days().map(({ dayMs }) => (dayMs - DAY) / DAY_MS).sort();
  await bench.store.sweep({ nowMs: DAY + RETENTION_MS, uptimeMs: EXPIRY_PAUSE_MS });
  assert.deepEqual(kept(), [0, 1, 2, 3]);
  // A clock that is years ahead costs one day per pause.
  for (const uptimeMs of [EXPIRY_PAUSE_MS, EXPIRY_PAUSE_MS + HOUR_MS]) {
    await bench.store.sweep({ nowMs: DAY + 10 * RETENTION_MS, uptimeMs });
    assert.deepEqual(kept(), [1, 2, 3]);
  }
  await bench.start(600);
  await bench.store.sweep({ nowMs: bench.nowMs, uptimeMs: 0 });
  assert.deepEqual([kept(), bench.store.keepsFromMs], [[3], DAY + 3 * DAY_MS]);
});

Deno.test("names beyond the limit of a day are added up by scope", () => {
  const patternOf = (name: string) => name.startsWith("acme-") ? "acme-*" : undefined;
  const ledger = new Ledger("n1", { openFromMs: DAY, open: [], lastDays: [] }, { patternOf });
  for (let i = 0; i < MAX_NAMES_PER_DAY + 2; i++) {
    ledger.add({ name: `w${i}`, ownedSinceMs: 0 }, { fromMs: DAY, cpu_us: 1 });
  }
  for (const name of ["acme-shop", "acme-blog"]) {
    ledger.add({ name, ownedSinceMs: 7 }, { fromMs: DAY, cpu_us: 2 });
  }
  const sums = ledger.bodiesOf(DAY).slice(MAX_NAMES_PER_DAY);
  assert.deepEqual(sums.map((each) => [each.name, each.owned_since_ms, each.cpu_us[0]]), [
    [OTHER_NAMES, 0, 2],
    ["acme-*", 7, 4],
  ]);
});

Deno.test("a workload is counted for its application, schedule, name or id", () => {
  assert.equal(usageName("0a", { name: "shop/shop-web-run-0a1b2c" }), "shop");
  assert.equal(usageName("0a", { name: "report-202701051730", schedule: "5c" }), "report");
  assert.equal(usageName("0a", { name: "", schedule: "5c" }), "5c");
  assert.equal(usageName("0a", { name: "acme-202701051730" }), "acme-202701051730");
  assert.equal(usageName("0a"), "0a");
});
