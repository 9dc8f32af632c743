import assert from "node:assert/strict";
import { fake } from "../../tests/support/fake.ts";
import { requiredImages } from "./in_use.ts";

Deno.test("failed updates do not displace the image that a rollback needs", async () => {
  const summaries = ["5", "4", "3", "2", "1"].map((key) => ({
    key,
    images: [{ service: "web", imageRef: "web:1", imageDigest: `sha256:${key}` }],
  }));
  const { current, history } = await requiredImages(fake<Parameters<typeof requiredImages>[0]>({
    core: { list: () => [] },
    schedules: { list: () => [] },
    pools: { list: () => [] },
    apps: {
      names: new Set(["shop"]),
      revisions: { summaries: () => summaries, unreadable: () => new Set() },
      rollout: () => ({ value: { failures: [{ revision: "5" }, { revision: "4" }] } }),
    },
  }));
  assert.deepEqual([[...current], history.size], [["sha256:3", "sha256:2"], 5]);
});
