import assert from "node:assert/strict";
import { GROUP_CANARIES, runGroupScenario } from "./register_group.ts";
import { runRegisterScenario } from "./register_scenario.ts";
import type { RegisterCanary } from "./register_world.ts";

/** For each deliberate bug, a seed that detects it, and the violation. */
const DETECTED: Record<RegisterCanary, [number, RegExp]> = {
  "emptied-voter-keeps-id": [129, /has two values/],
  "promise-ignored": [1, /has two values/],
  "accepted-value-ignored": [1, /has two values/],
  "release-forgotten": [12, /n\d and n\d serve/],
  "any-copy-mounted": [1, /epoch \d+ serves after/],
  "no-wait": [1, /n\d and n\d serve/],
  "lease-from-answer": [3, /n\d and n\d serve/],
  "lease-not-on-disk": [24, /n\d and n\d serve/],
  "agent-fences": [3, /n\d and n\d serve/],
  "wall-clock": [3, /n\d and n\d serve/],
  "monotonic-clock": [3, /n\d and n\d serve/],
  "no-recovery": [17, /has two values/],
  "recovery-from-majority": [20, /has two values/],
};

Deno.test("a simulated volume never has two users, and never goes back to an older epoch", () => {
  const reports = Array.from({ length: 40 }, (_, i) => runRegisterScenario({ seed: i + 1 }));
  for (const field of ["epochs", "handovers", "voterChanges", "fenced"] as const) {
    assert(reports.reduce((sum, report) => sum + report[field], 0) > reports.length, field);
  }
});

Deno.test("a simulated volume keeps one history when a voter returns from a snapshot", () => {
  for (let seed = 1; seed <= 40; seed++) runRegisterScenario({ seed, hasSnapshots: true });
});

Deno.test("the simulation of a volume detects deliberate bugs", () => {
  for (const [canary, [seed, violation]] of Object.entries(DETECTED)) {
    const options = { seed, canary: canary as RegisterCanary, hasSnapshots: canary.includes("recovery") };
    assert.throws(() => runRegisterScenario(options), violation, canary);
  }
});

Deno.test("a simulated group never has volumes of two moments or nodes, and never stays locked", () => {
  const reports = Array.from({ length: 120 }, (_, i) => runGroupScenario({ seed: i + 1 }));
  assert(reports.every(({ handovers, crashes }) => handovers > 0 && crashes > 0));
});

Deno.test("the simulation of a group detects deliberate bugs", () => {
  for (const canary of GROUP_CANARIES) {
    assert.throws(() => runGroupScenario({ seed: 2, canary }), /the group has the copies|is leased/, canary);
  }
});
