import assert from "node:assert/strict";
import { ImageRecords } from "../images/image_records.ts";
import { memoryStore } from "../records/testing.ts";
import { loadedVersions, type SavedImagesOptions } from "./saved_images.ts";

Deno.test("an earlier version of an image is saved with each repository that uses it", async () => {
  await using records = await memoryStore();
  const imageRecords = new ImageRecords(records);
  const names = ["r.example/web:1", "r.example/worker:1"];
  for (const name of names) await imageRecords.put({ name, digest: "new", nodeId: "a", nodeName: "a" });
  const requests = [...names, ...names].map((imageRef) => ({ request: { imageRef, imageDigest: "old" } }));
  const versions = loadedVersions({
    core: { list: () => [] },
    apps: { names: new Set() },
    schedules: { list: () => requests },
    imageRecords,
  } as unknown as SavedImagesOptions);
  assert.deepEqual(versions.map(({ digest, names }) => [digest, names.toSorted()]), [
    ["new", names],
    ["old", ["r.example/web@old", "r.example/worker@old"]],
  ]);
});
