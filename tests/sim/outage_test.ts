import assert from "node:assert/strict";
import { FAULT_NAMES, type FaultName, runOutage } from "./outage_faults.ts";
import type { OutageCanary } from "./outage_policy.ts";

const SEEDS = Number(Deno.env.get("HYPERCORE_MIRROR_SEEDS") ?? 1);

/** For each deliberate bug, a fault that reveals it, and the violation. */
const DETECTED: Record<OutageCanary, [fault: FaultName, violation: RegExp, minCopies?: number]> = {
  "unanswered-write-renews": ["the holder is cut off without its agent", /outlives its lease/],
  "agent-fences": ["the holder is cut off without its agent", /outlives its lease/],
  "only-majority-renews": ["all agents stop for ten minutes", /the client waits/],
  "left-node-awaited": ["the holder shuts down without a hand-over", /the client waits/],
  "writes-not-watched": ["the holder dies", /the client waits/],
  "no-grace": ["the holder's agent starves", /the workload starts/],
  "grace-without-majority": ["only the mirror's agent runs", /the workload starts/],
  "no-witness": ["the holder loses packets, and then dies", /the client waits/],
  "short-mount-kept": ["a mirror dies", /the client waits/, 2],
};

Deno.test("a simulated mirrored workload returns in time, and is not ended without need", () => {
  for (const [copies, minCopies] of [[2, 1], [2, 2], [3, 1], [3, 2]]) {
    for (const name of FAULT_NAMES) {
      for (let seed = 1; seed <= SEEDS; seed++) {
        const options = { seed, copies, minCopies };
        assert.doesNotThrow(() => runOutage(name, options), `${name}, ${JSON.stringify(options)}`);
      }
    }
  }
});

Deno.test("the simulation of outages detects deliberate bugs of safety and of liveness", () => {
  for (const [bug, [name, violation, minCopies = 1]] of Object.entries(DETECTED)) {
    const options = { seed: 1, copies: 2, minCopies, bug: bug as OutageCanary };
    assert.throws(() => runOutage(name, options), violation, bug);
  }
});
