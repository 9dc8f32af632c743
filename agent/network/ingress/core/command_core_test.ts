import assert from "node:assert/strict";
import { CommandCore } from "./command_core.ts";
import { elect, type ElectionInputs, FITNESS } from "./election.ts";
import { TICK_MS } from "./limits.ts";

const ALONE: ElectionInputs = { selfId: "b", fitness: FITNESS.ready, hasQuorum: true, others: [] };

/** Returns the seconds at which a core calls the program, which ends at once. */
function callTimes(seconds: number, { problem, changeAt }: { problem?: string; changeAt?: number } = {}) {
  const core = new CommandCore();
  return Array.from({ length: seconds }, (_, at) => at).filter((at) => {
    const call = core.tick(at * 1_000, ALONE, [at >= (changeAt ?? Infinity) ? "192.0.2.2" : "192.0.2.1"]);
    if (call !== undefined) core.ended(at * 1_000, problem);
    return call !== undefined;
  });
}

Deno.test("the ingress node calls at once, after a timeout, at a change, and each minute", () => {
  assert.deepEqual(callTimes(200, { changeAt: 100 }), [0, 32, 92, 100, 160]);
});

Deno.test("a failing program is called again with exponential backoff", () => {
  assert.deepEqual(callTimes(200, { problem: "failed" }), [0, 2, 6, 14, 30, 32, 92, 152]);
});

Deno.test("a node whose program fails hands over to one whose program works", () => {
  const core = new CommandCore(), other = { id: "c", isLive: true, fitness: FITNESS.ready };
  core.tick(0, { ...ALONE, others: [other] }, ["192.0.2.1"]);
  core.ended(0, "failed");
  core.tick(1, { ...ALONE, others: [other] }, ["192.0.2.1"]);
  const role = elect(other, { ...ALONE, selfId: "c", others: [{ ...core.standing, id: "b", isLive: true }] });
  assert.deepEqual(role, { kind: "elected", term: 2, isHandOver: true });
  const after = { ...ALONE, others: [{ ...other, term: 2 }] };
  assert.equal(core.tick(5_000, after, []), undefined);
  assert.deepEqual([core.standing.term, core.standing.problem], [undefined, "failed"]);
  assert.deepEqual(core.tick(65_000, after, []), { verb: "check" });
});

Deno.test("of two ingress nodes the later one stays, and of equal ones the lower id", () => {
  const beside = (id: string, term: number) =>
    elect(
      { fitness: FITNESS.ready, term: 2 },
      { ...ALONE, others: [{ id, term, isLive: true, fitness: FITNESS.ready }] },
    ).kind;
  assert.deepEqual(
    [beside("a", 1), beside("c", 3), beside("a", 2), beside("c", 2)],
    ["holder", "none", "none", "holder"],
  );
});

Deno.test("a node whose updates fail takes over for its services only every ten minutes", () => {
  const core = new CommandCore();
  const holder = { id: "c", isLive: true, fitness: FITNESS.ready, term: 1 };
  const minutes = [];
  for (let nowMs = 0; nowMs < 15 * 60_000; nowMs += TICK_MS) {
    const call = core.tick(nowMs, { ...ALONE, affinity: 1, others: [holder] }, ["192.0.2.1"]);
    if (call?.verb === "check") core.ended(nowMs, undefined);
    if (call?.verb !== "update") continue;
    core.ended(nowMs, "failed");
    holder.term += 2;
    minutes.push(Math.floor(nowMs / 60_000));
  }
  assert.deepEqual(minutes, [0, 11]);
});
