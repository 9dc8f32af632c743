import assert from "node:assert/strict";
import { CronTimes } from "./cron_times.ts";
import { decideRun, START_WINDOW_MS, TAKEOVER_MS } from "./scheduler.ts";
import { MAX_CLOCK_AHEAD_MS, MAX_VOTES, RunVotes } from "./electors.ts";

const ms = (text: string) => Date.parse(text);

/** Returns the next due times as UTC. */
function due(cron: string, { zone = "UTC", after, count }: { zone?: string; after: string; count: number }) {
  const times = new CronTimes(cron, zone);
  const found = [];
  for (let atMs = ms(after); found.length < count;) {
    atMs = times.next(atMs)!;
    found.push(new Date(atMs).toISOString().slice(5, 16));
  }
  return found;
}

Deno.test("a daily job runs once on each day on which clocks change, an hourly one in each hour", () => {
  const zone = "Europe/Berlin";
  const daily = (after: string) => due("30 2 * * *", { zone, after, count: 2 });
  // 02:30 does not exist on 28 March, and exists twice on 31 October.
  assert.deepEqual(daily("2027-03-27T12:00Z"), ["03-28T01:00", "03-29T00:30"]);
  assert.deepEqual(daily("2027-10-30T12:00Z"), ["10-31T00:30", "11-01T01:30"]);
  const hourly = (after: string) => due("@hourly", { zone, after, count: 3 });
  assert.deepEqual(hourly("2027-03-28T00:10Z"), ["03-28T01:00", "03-28T02:00", "03-28T03:00"]);
  assert.deepEqual(hourly("2027-10-30T23:10Z"), ["10-31T00:00", "10-31T01:00", "10-31T02:00"]);
});

Deno.test("an invalid cron expression or time zone is refused with the reason", () => {
  const cases: [string, string, RegExp][] = [
    ["* * * *", "UTC", /cron "\* \* \* \*": it must have five fields/],
    ["* * * * * *", "UTC", /five fields/],
    ["2027-01-01T00:00:00", "UTC", /five fields/],
    ["0 3 ? * *", "UTC", /five fields/],
    ["61 * * * *", "UTC", /cron "61 .*": Invalid value for minute: 61/],
    ["@reboot", "UTC", /five fields/],
    ["0 3 * * *", "Mars/Olympus", /time_zone "Mars\/Olympus"/],
  ];
  for (const [cron, zone, message] of cases) assert.throws(() => new CronTimes(cron, zone), { message });
});

Deno.test("a run starts when due, on the next node after a while, and is missed after a minute", () => {
  const times = new CronTimes("0 3 * * *", "UTC");
  const settledMs = ms("2027-01-01T12:00Z");
  const dueMs = ms("2027-01-02T03:00Z");
  const decide = (nowMs: number, rank = 0) => decideRun(times, { settledMs, nowMs, rank: () => rank });
  assert.deepEqual(decide(dueMs - 1), { kind: "wait", untilMs: dueMs });
  assert.deepEqual(decide(dueMs), { kind: "start", dueMs });
  assert.deepEqual(decide(dueMs, 2), { kind: "wait", untilMs: dueMs + 2 * TAKEOVER_MS });
  assert.deepEqual(decide(dueMs + 2 * TAKEOVER_MS, 2), { kind: "start", dueMs });
  const weekMs = 7 * 86_400_000;
  const untilMs = dueMs + weekMs - START_WINDOW_MS;
  assert.deepEqual(decide(dueMs + weekMs), { kind: "miss", dueMs, untilMs });
  const next = decideRun(times, { settledMs: untilMs, nowMs: dueMs + weekMs, rank: () => 0 });
  assert.deepEqual(next, { kind: "start", dueMs: dueMs + weekMs }, "the run that is due now is not missed");
});

Deno.test("a member votes for one node per due time, also after a restart", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-votes-" });
  await using _dir = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  const path = `${dir}/votes`;
  const vote = async (votes: RunVotes, dueMs: number, nodeId: string) => {
    return (await votes.vote("s", { dueMs, nodeId }, 100_000)).objection;
  };
  const votes = await RunVotes.open(path);
  assert.deepEqual(
    await Promise.all([vote(votes, 60_000, "a"), vote(votes, 60_000, "b"), vote(votes, 60_000, "a")]),
    ["", "the run is assigned to another node", ""],
  );
  const next = await RunVotes.open(path);
  assert.match(await vote(next, 60_000, "b"), /another node/);
  assert.equal(await vote(next, 120_000, "b"), "");
  assert.match(await vote(next, 60_000, "a"), /a later run/);
  assert.match(await vote(next, 100_001 + MAX_CLOCK_AHEAD_MS, "a"), /clocks differ/);
  const { objection } = await next.vote("s", { dueMs: 60_000, nodeId: "a" }, 60_000);
  assert.equal(objection, "", "the clock was ahead when it voted for 120,000");
  assert.equal(await vote(next, 120_000, "b"), "");
  await Promise.all(Array.from({ length: MAX_VOTES }, (_, i) => {
    return next.vote(`t${i}`, { dueMs: 130_000, nodeId: "a" }, 130_000);
  }));
  assert.equal(await vote(next, 60_000, "a"), "", "the oldest vote is evicted");
  await Deno.writeTextFile(path, "");
  const damaged = await RunVotes.open(path, 80_000);
  assert.match(await vote(damaged, 80_000 + MAX_CLOCK_AHEAD_MS, "b"), /lost its record of which runs/);
  assert.equal(await vote(damaged, 120_000, "b"), "");
});
