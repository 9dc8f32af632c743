import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { SavedImageSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { ImageRecords } from "../../storage/images/image_records.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { loadedVersions, loadImage, type SavedImagesOptions } from "./saved_images.ts";

Deno.test("an earlier version of an image is saved with each repository that uses it", async () => {
  await using records = await memoryStore();
  const imageRecords = new ImageRecords(records);
  const names = ["r.example/web:1", "r.example/worker:1"];
  for (const name of names) await imageRecords.put({ name, digest: "new", nodeId: "a", nodeName: "a" });
  const requests = [...names, ...names].map((imageRef) => ({
    request: { imageRef, imageDigest: "old", mounts: [] },
  }));
  const versions = loadedVersions(fake<SavedImagesOptions>({
    core: { list: () => [] },
    apps: { names: new Set() },
    schedules: { list: () => requests },
    imageRecords,
  }));
  assert.deepEqual(versions.map(({ digest, names }) => [digest, names.toSorted()]), [
    ["new", names],
    ["old", ["r.example/web@old", "r.example/worker@old"]],
  ]);
});

Deno.test("a link in the backup of an image does not load a file of the node", async () => {
  const workDir = await Deno.makeTempDir({ prefix: "hc-saved-" });
  try {
    const image = create(SavedImageSchema, { snapshot: "0".repeat(64), names: ["test/web:1"] });
    await Deno.writeTextFile(`${workDir}/marker`, "");
    await Deno.mkdir(`${workDir}/${image.snapshot}`);
    await Deno.symlink("../marker", `${workDir}/${image.snapshot}/image.tar`);
    const options = { repository: { workDir } } as Parameters<typeof loadImage>[1];
    assert.equal(await loadImage(image, options), "its backup has no regular file image.tar");
  } finally {
    await Deno.remove(workDir, { recursive: true });
  }
});
