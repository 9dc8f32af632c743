import assert from "node:assert/strict";
import { MAX_RECENT_IMAGES, RecentImages } from "./mod.ts";

Deno.test("rule 8: the number of remembered images is limited; the oldest are evicted", () => {
  const images = new RecentImages<{ digest: string }>();
  const image = (digest: string) => ({ digest });
  for (let number = 0; number < MAX_RECENT_IMAGES; number++) images.add(image(`d${number}`));
  images.add(image("d0"));
  images.add(image("new"));
  assert.deepEqual(images.get("new"), image("new"));
  assert.deepEqual([images.get("d0")?.digest, images.get("d1")], ["d0", undefined]);
});
