/** The short form of the model-based test. See docs/development/testing.md. */
import assert from "node:assert/strict";
import { ModelCluster } from "../model/cluster.ts";
import { play } from "../model/play.ts";
import { formatSequence, randomSequence } from "../model/sequence.ts";

/** One mirrored project that is restored after `down -v`, and one with a copied data file and a failed update. Choose new seeds if the commands change. */
const SEEDS = [7207, 2280];
/** Docker, power cuts and a failing restore take too long for this short form. */
const WITHOUT = /compose|docker|reboots|dies|shut-down|power-cut|before-rename/;
const STEPS = 8;

Deno.test("random commands of an owner leave the data as the model expects", async (t) => {
  await using cluster = await ModelCluster.start();
  for (const [number, seed] of SEEDS.entries()) {
    const sequence = randomSequence(seed, { without: WITHOUT, length: STEPS });
    await t.step(`seed ${seed}, ${formatSequence(sequence)}`, async () => {
      const failure = await play(cluster, sequence, { number });
      assert(failure === undefined, `${failure?.transcript}\n${failure?.violation.message}`);
    });
  }
});
