import assert from "node:assert/strict";
import { SEED } from "../support/seed.ts";
import type { Profile } from "../../gossip/memberlist/config.ts";
import { Violation } from "./checks.ts";
import { clusterReplayCommand, runClusterScenario } from "./cluster_scenario.ts";
import { CANARIES } from "./cluster_world.ts";

const RUNS: { seed: number; nodes: number; profile: Profile; loss: number; minutes: number }[] = [
  { seed: 1, nodes: 3, profile: "lan", loss: 0.02, minutes: 10 },
  { seed: 2, nodes: 5, profile: "lan", loss: 0.1, minutes: 10 },
  { seed: 3, nodes: 5, profile: "hypercore", loss: 0.02, minutes: 10 },
  { seed: 5, nodes: 20, profile: "lan", loss: 0.02, minutes: 5 },
];

for (const run of RUNS) {
  Deno.test(`cluster of ${run.nodes}, ${run.profile}, seed ${run.seed}: every property holds`, () => {
    runClusterScenario(run);
  });
}

Deno.test("a simulated cluster with one more seed satisfies every property", () => {
  const seed = SEED;
  const options = { seed, nodes: 6, profile: "lan", loss: 0.05, minutes: 6 } as const;
  try {
    runClusterScenario(options);
  } catch (cause) {
    throw new Error(`Seed ${seed} fails. See it again: ${clusterReplayCommand(options)}`, { cause });
  }
});

Deno.test("a cluster simulation is reproducible, whether or not its agents share data", () => {
  const options = { seed: 43, nodes: 6, profile: "lan", loss: 0.05, minutes: 4 } as const;
  assert.deepEqual(runClusterScenario(options), runClusterScenario({ ...options, isApart: true }));
});

for (const canary of CANARIES) {
  Deno.test(`the checks detect the injected bug "${canary}"`, () => {
    const broken = () =>
      runClusterScenario({ seed: 7, nodes: 6, profile: "lan", loss: 0.02, minutes: 8, canary });
    assert.throws(broken, Violation);
  });
}
