/** The short form of the model-based test. See docs/development/testing.md. */
import assert from "node:assert/strict";
import { ModelCluster } from "../model/cluster.ts";
import { play } from "../model/play.ts";
import { parseSequence } from "../model/sequence.ts";

/** Docker, power cuts and a failing restore take too long for this short form. */
const SEQUENCES = [
  "mirrored: up checkout-renamed backup down-v restore/agent:33 up update scale-out",
  "copied-file: up-profile edit-local-data failed-update rollback rename-directory backup update up",
  "mirrored: up typo-in-db typo-in-web web-migrates-db",
];

Deno.test("the commands of an owner leave the data as the model expects", async (t) => {
  await using cluster = await ModelCluster.start();
  for (const [number, text] of SEQUENCES.entries()) {
    await t.step(text, async () => {
      const failure = await play(cluster, parseSequence(text), { number });
      assert(failure === undefined, `${failure?.transcript}\n${failure?.violation.message}`);
    });
  }
});
