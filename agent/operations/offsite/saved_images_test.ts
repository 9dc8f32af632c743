import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { SavedImageSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { ImageRecords } from "../../storage/images/image_records.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { OffsiteRecords } from "./offsite_records.ts";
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
    pools: { list: () => [] },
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

Deno.test("a continued recovery leaves a name with the image that was loaded meanwhile", async () => {
  await using records = await memoryStore();
  const [imageRecords, offsiteRecords] = [new ImageRecords(records), new OffsiteRecords(records)];
  const names = ["r.example/before:1", "r.example/meanwhile:1"];
  const node = { nodeId: "a", nodeName: "a" };
  await imageRecords.put({ name: names[0], digest: "other", ...node });
  await offsiteRecords.putRecovery("backup");
  await imageRecords.put({ name: names[1], digest: "other", ...node });
  const workDir = await Deno.makeTempDir({ prefix: "hc-saved-" });
  await using cleanup = new AsyncDisposableStack();
  cleanup.defer(() => Deno.remove(workDir, { recursive: true }));
  const image = create(SavedImageSchema, { snapshot: "0".repeat(64), digest: "saved", names });
  await Deno.mkdir(`${workDir}/${image.snapshot}`);
  await Deno.writeTextFile(`${workDir}/${image.snapshot}/image.tar`, "");
  const loaded: string[] = [];
  const load = async (archive: ReadableStream, { name }: { name: string }) => {
    await archive.cancel();
    loaded.push(name);
  };
  const isChanged = (key: string) => offsiteRecords.isChangedSinceRecovery(key);
  const options = { ...node, images: { load }, imageRecords, repository: { workDir }, isChanged };
  await loadImage(image, options as unknown as Parameters<typeof loadImage>[1]);
  assert.deepEqual(loaded, [names[0], "r.example/meanwhile@saved"]);
  assert.deepEqual(names.map((name) => imageRecords.get(name)!.digest), ["saved", "other"]);
});
