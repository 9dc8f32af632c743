import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { StoredEventSchema, Visibility } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { bestOf, continued, type Coverage } from "./coverage.ts";
import { MAX_PERIODS } from "./limits.ts";
import { isSuperseded, mergeIncidents, missingEvents, shifted } from "./merge.ts";
import { replica, told, Witness } from "./testing.ts";

const { NONE, MINORITY, FULL } = Visibility;

/** Returns a coverage from the visibilities by their start in seconds. */
function coverage(periods: Record<number, Visibility>): Coverage {
  return Object.entries(periods).map(([seconds, visibility]) => ({
    fromMs: Number(seconds) * 1000,
    visibility,
  }));
}

function merged([own, other]: Witness[], [mine, theirs]: Coverage[]): string[] {
  return told({
    incidents: mergeIncidents([own.incidents, other.incidents], { mine, theirs, nowMs: 1_000_000 }),
  }, 1_000);
}

const ALWAYS = coverage({ 0: FULL });
const lost = (seconds: number, more = {}) =>
  replica({ absence: { kind: "node-down", sinceMs: seconds * 1000, ...more } });

Deno.test("a node that was dead takes the account of those that saw it die", () => {
  const dead = new Witness().sees(500, { web: [lost(80, { isUnseen: true })] }).sees(500, {
    web: [replica({ node: "n2" })],
  });
  const survivor = new Witness().sees(108, { web: [lost(100)] }).sees(112, {
    web: [replica({ node: "n2" })],
  });
  const gap = coverage({ 0: FULL, 80: NONE, 500: FULL });
  assert.deepEqual(merged([dead, survivor], [gap, ALWAYS]), told(survivor));
  assert.deepEqual(merged([survivor, dead], [ALWAYS, gap]), told(survivor));
  assert.deepEqual(merged([new Witness(), survivor], [coverage({ 900: FULL }), ALWAYS]), told(survivor));
});

Deno.test("a node that was cut off drops the failures that the majority has not seen", () => {
  const alone = Object.assign(new Witness(), { visibility: MINORITY }).sees(108, { web: [lost(100)] }).sees(
    200,
    { web: [replica()] },
  );
  const cut = coverage({ 0: FULL, 80: MINORITY, 200: FULL });
  assert.deepEqual(merged([alone, new Witness()], [cut, ALWAYS]), []);
  assert.deepEqual(merged([new Witness(), alone], [ALWAYS, cut]), []);
  assert.equal(merged([alone, new Witness()], [cut, coverage({ 900: FULL })]).length, 1);
});

Deno.test("after an outage of all nodes, the closest bounds remain", () => {
  const guess = (from: number, to: number) =>
    new Witness().sees(to, { web: [lost(from, { isUnseen: true })] }).sees(to, {
      web: [replica({ startedAtMs: 400_000n })],
    });
  const [account] = merged(
    [guess(70, 900), guess(90, 500)],
    [coverage({ 0: FULL, 70: NONE, 900: FULL }), coverage({ 0: FULL, 90: NONE, 500: FULL })],
  );
  assert.match(
    account,
    /^90-500 Node n1, which ran "web", went down at this time or later.* for up to 6 min 50 s.$/,
  );
  const witness = new Witness().sees(108, { web: [lost(100)] }).restarts().sees(900, { web: [replica()] });
  const [seen] = merged(
    [witness, guess(90, 500)],
    [coverage({ 0: FULL, 120: NONE, 900: FULL }), coverage({ 0: FULL, 90: NONE, 500: FULL })],
  );
  assert.match(seen, /^100-500 .* stopped responding.* for up to 6 min 40 s.$/);
});

Deno.test("an account that returns with other times is neither shortened nor repeated", () => {
  const gap = coverage({ 0: FULL, 70: NONE, 900: FULL }),
    comparison = { mine: gap, theirs: gap, nowMs: 1_000_000 };
  const { incidents } = new Witness().sees(500, { web: [lost(80, { isUnseen: true })] })
    .sees(500, { web: [replica({ node: "n2" })] });
  for (const offsetMs of [-10, 10, -3_600_000]) {
    const returned = incidents.map((each) => shifted(each, offsetMs));
    assert.deepEqual(mergeIncidents([incidents, returned], comparison), incidents);
  }
});

Deno.test("the events of a gap are those of the other node, and a node's own once", () => {
  const events = (...texts: string[]) =>
    texts.map((text) => text.split(" ")).map(([seconds, node, what]) =>
      create(StoredEventSchema, { atMs: Number(seconds) * 1000, node, what })
    );
  const mine = events("10 n2 joined", "90 n1 started", "110 n2 failed", "150 n1 exited");
  const theirs = events("11 n2 joined", "91 n1 started", "110 n1 failed");
  const comparison = {
    mine: coverage({ 0: FULL, 80: MINORITY }),
    theirs: ALWAYS,
    nowMs: 200_000,
    self: "n1",
  };
  assert.deepEqual(mine.filter((event) => isSuperseded(event, comparison)), events("110 n2 failed"));
  assert.deepEqual(missingEvents([mine, theirs], comparison), events("110 n1 failed"));
});

Deno.test("a coverage has a limited number of periods, and keeps its beginning", () => {
  assert.deepEqual(
    bestOf(coverage({ 0: FULL, 10: NONE, 40: FULL }), coverage({ 5: FULL, 20: NONE })),
    coverage({ 0: FULL, 20: NONE, 40: FULL }),
  );
  let periods: Coverage = [];
  for (let n = 1; n < 3 * MAX_PERIODS; n++) periods = continued(periods, n, n % 2 ? FULL : NONE);
  assert.ok(periods.length <= MAX_PERIODS);
  assert.equal(periods[0].fromMs, 1);
});
