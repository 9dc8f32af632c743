import assert from "node:assert/strict";
import { type PacingCanary, WeakNodes } from "./weak_nodes.ts";

function runAll(canary?: PacingCanary): void {
  for (let seed = 1; seed <= 5; seed++) {
    for (const survivors of [2, 4, 10]) new WeakNodes(seed, { survivors, canary }).run();
  }
}

Deno.test("many workloads return on weak nodes in time, and no survivor loses its lease", () => runAll());

Deno.test("the simulation of weak nodes catches deliberate bugs", () => {
  assert.throws(() => runAll("unpaced"), /lease has expired/);
  assert.throws(() => runAll("eager-repairs"), /not back in time/);
  assert.throws(() => runAll("no-lock"), /two nodes try the same/);
});
