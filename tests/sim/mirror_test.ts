import assert from "node:assert/strict";
import type { MirrorCanary } from "./mirror_agent.ts";
import { runMirrorScenario } from "./mirror_scenario.ts";

const SEEDS = Number(Deno.env.get("HYPERCORE_MIRROR_SEEDS") ?? 60);

/** For each deliberate bug, a seed that detects it, and the violation. */
const DETECTED: Record<MirrorCanary, [seed: number, violation: RegExp, minCopies?: number]> = {
  "dropped-before-vote": [1, /a confirmed write is missing/],
  "in-sync-before-served": [1, /a confirmed write is missing/],
  "any-copy-promoted": [1, /a confirmed write is missing/],
  "export-left-open": [1, /two holders confirm/],
  "any-caller-admitted": [466, /a copy is set aside without need/],
  "export-reopened": [1, /copies in sync differ/],
  "no-comparison": [1, /copies in sync differ/],
  "always-clean": [46, /copies in sync differ/],
  "bitmap-trusted": [1, /copies in sync differ/],
  "rebooted-holder-trusted": [2, /a confirmed write is missing/],
  "any-open-export-wins": [135, /a confirmed write is missing/],
  "no-stamp-at-unmount": [18, /a confirmed write is missing/],
  "no-stamp-before-catch-up": [22, /a confirmed write is missing/],
  "diverged-overwritten": [28, /a newer copy was overwritten/],
  "min-copies-forgotten": [1, /fewer than min_copies/, 2],
};

Deno.test("a simulated mirrored volume loses no confirmed write, and repairs itself", () => {
  const reports = Array.from({ length: SEEDS }, (_, i) => {
    try {
      return runMirrorScenario({ seed: i + 1 });
    } catch (cause) {
      throw new Error(`seed ${i + 1} fails`, { cause });
    }
  });
  assert(reports.reduce((sum, { takeovers }) => sum + takeovers, 0) > SEEDS);
  assert(reports.some(({ setAside }) => setAside > 0));
});

Deno.test("a simulated volume confirms no write on fewer than min_copies, and repairs itself", () => {
  for (let seed = 1; seed <= SEEDS / 5; seed++) {
    assert.doesNotThrow(() => runMirrorScenario({ seed, minCopies: 2 }), `seed ${seed}`);
  }
});

Deno.test("the simulation of mirrors detects deliberate bugs", () => {
  for (const [canary, [seed, violation, minCopies]] of Object.entries(DETECTED)) {
    assert.throws(
      () => runMirrorScenario({ seed, minCopies, canary: canary as MirrorCanary }),
      violation,
      canary,
    );
  }
});
