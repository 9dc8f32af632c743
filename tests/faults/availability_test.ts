import assert from "node:assert/strict";
import { type End, type Harm, isLeftAlone, isNeedless, mustAnswer, type Placement } from "./availability.ts";
import { outageMs, outageTable } from "./outages.ts";

const PLAIN: Placement = { node: 0, copies: [0], minCopies: 1 };
const TWO: Placement = { node: 0, copies: [0, 1], minCopies: 1 };
const THREE: Placement = { node: 0, copies: [0, 1, 2], minCopies: 2 };

function health(harms: Record<number, Harm>, cordoned: number[] = []) {
  const entries = Object.entries(harms).map(([node, harm]) => [Number(node), harm] as const);
  return { members: [0, 1, 2], harms: new Map(entries), cordoned: new Set(cordoned) };
}

function end(placement: Placement, facts: Partial<End> = {}): End {
  return { ...placement, isRequested: false, hasMoved: false, ...facts };
}

Deno.test("a service must answer while a majority and enough copies are healthy", () => {
  assert.ok(mustAnswer(TWO, health({ 0: "machine" })));
  assert.ok(mustAnswer(TWO, health({ 1: "machine" }, [0])));
  assert.ok(mustAnswer(THREE, health({ 0: "agent", 1: "slow", 2: "slow" })));
  assert.ok(mustAnswer(PLAIN, health({ 1: "machine" })));

  assert.ok(!mustAnswer(PLAIN, health({ 0: "machine" })));
  assert.ok(!mustAnswer(TWO, health({ 0: "machine", 2: "agent" })));
  assert.ok(!mustAnswer(TWO, health({ 0: "machine" }, [1])));
  assert.ok(!mustAnswer({ ...THREE, copies: [0, 1] }, health({ 1: "machine" })));
});

Deno.test("a stopped agent excuses only a service without volumes or other nodes", () => {
  const replicas = [{ node: 1 }, { node: 1 }];
  assert.ok(isLeftAlone({ volumes: [], replicas }, [1]));

  assert.ok(!isLeftAlone({ volumes: [], replicas }, []));
  assert.ok(!isLeftAlone({ volumes: ["data"], replicas }, [1]));
  assert.ok(!isLeftAlone({ volumes: [], replicas: [{ node: 1 }, { node: 2 }] }, [1]));
  assert.ok(!isLeftAlone({ volumes: [], replicas: [] }, [1]));
});

Deno.test("the end of a service on a healthy machine is a violation", () => {
  assert.ok(isNeedless(end(TWO), health({})));
  assert.ok(isNeedless(end(TWO), health({ 0: "agent", 1: "agent", 2: "agent" })));
  assert.ok(isNeedless(end(TWO), health({ 0: "slow", 2: "machine" })));
  assert.ok(isNeedless(end(THREE), health({ 1: "machine" })));
  assert.ok(isNeedless(end(TWO, { hasMoved: true }), health({ 2: "machine" })));
  assert.ok(isNeedless(end(PLAIN), health({ 1: "machine", 2: "machine" })));
  assert.ok(isNeedless(end(PLAIN), health({ 0: "agent" })));
});

Deno.test("operations, failovers and failed machines or copies justify an end", () => {
  assert.ok(!isNeedless(end(TWO, { isRequested: true }), health({})));
  assert.ok(!isNeedless(end(TWO, { hasMoved: true }), health({ 0: "agent" })));
  assert.ok(!isNeedless(end(TWO), health({ 0: "machine" })));
  assert.ok(!isNeedless(end(TWO), health({ 1: "machine", 2: "agent" })));
  assert.ok(!isNeedless(end({ ...TWO, minCopies: 2 }), health({ 1: "machine" })));
});

Deno.test("an outage is each long gap between answers, also at the ends of a round", () => {
  const round = { fromMs: 10_000, toMs: 30_000 };
  assert.equal(outageMs([], round), 20_000);
  assert.equal(outageMs([0, 11_000, 12_000, 19_000, 20_000, 40_000], round), 7_000 + 10_000);
  assert.equal(outageMs(Array.from({ length: 40 }, (_, i) => i * 1_000), round), 0);
});

Deno.test("outages are summed by the kind of round", () => {
  const round = (name: string, ms: number) => ({
    name,
    outages: [{ service: "db", ms, isHit: name === "cut", isRequested: false }],
  });
  const table = outageTable([round("cut", 3_000), round("calm", 0), round("cut", 4_000)]);
  assert.deepEqual(table.slice(1, -1).map((row) => row.replace(/ +/g, " ")), [
    "calm 1 0",
    "cut 2 7*",
    "total 3 7*",
  ]);
});
