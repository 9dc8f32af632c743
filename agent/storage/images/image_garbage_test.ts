import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { sentImage } from "../../spec/mounted_images.ts";
import { ImageGarbage, type ImageGarbageOptions, SENT_GRACE_MS } from "./image_garbage.ts";
import { ImageRecords } from "./image_records.ts";

Deno.test("the image of a sent path loses its name once no revision has it", async () => {
  const records = await memoryStore();
  const imageRecords = new ImageRecords(records);
  const [used, unused] = ["./used", "./unused"].map((path) => `${sentImage("shop", path)}:latest`);
  for (const name of [used, unused, "loaded:1"]) {
    await imageRecords.put({ name, digest: name, nodeId: "n1", nodeName: "n1" });
  }
  const keptAfter = async (ms: number) => {
    await new ImageGarbage(fake<ImageGarbageOptions>({
      nodeName: "n1",
      images: { removeUnused: () => Promise.resolve([]) },
      imageRecords,
      imageDiskLimit: 0.85,
      required: () => Promise.resolve({ current: new Set<string>(), history: new Set([used]) }),
      nowMs: () => records.list("image/")[0].atMs + ms,
      signal: new AbortController().signal,
      log: silentLog,
    })).collect();
    return imageRecords.digests();
  };
  assert.ok((await keptAfter(SENT_GRACE_MS / 2)).has(unused), "its deployment may still follow");
  assert.deepEqual(await keptAfter(2 * SENT_GRACE_MS), new Set([used, "loaded:1"]));
});
