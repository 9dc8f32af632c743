/**
 * A site that is left alone stays well, or says why not. HYPERCORE_CHAPTERS=job,mirror runs only some chapters.
 *
 * @module
 */
import assert from "node:assert/strict";
import { step } from "../../e2e/support/live_cluster.ts";
import { CHAPTERS, FIRST_CERTIFICATE_DAYS } from "./chapters.ts";
import { Site } from "./site.ts";

const selected = Deno.env.get("HYPERCORE_CHAPTERS")?.split(",");

Deno.test("each decay of an aging site is mended, or reported once and in time", async (t) => {
  const unknown = selected?.find((name) => !CHAPTERS.some((chapter) => chapter.name === name));
  assert.equal(unknown, undefined, `there is no chapter "${unknown}"`);
  await using site = await Site.start();
  await step(t, "the site opens", () => site.open({ certificateDays: FIRST_CERTIFICATE_DAYS }));
  for (const { name, claim, run } of CHAPTERS) {
    if (selected?.includes(name) === false) continue;
    await step(t, `${name}: ${claim}`, async () => {
      await run(site);
      await site.visit();
      assert.deepEqual(site.unread, [], "the webhook is told nothing else, and nothing twice");
    });
  }
});
