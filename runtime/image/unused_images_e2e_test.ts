import assert from "node:assert/strict";
import { BUILT_REGISTRY } from "./reference.ts";
import { buildImage, ociLayoutTar } from "../../tests/support/images.ts";
import { startRegistry } from "../../tests/support/registry.ts";
import { ImageBench } from "./testing.ts";
import type { ImageStore } from "./mod.ts";
import type { StoredImage } from "../contract/images.ts";
import { KEPT_IMAGE_MS } from "./records.ts";

const NAME = "docker.io/test/web:1";

Deno.test("a version of a loaded image stays usable after the next one with its name is loaded", async () => {
  await using bench = await ImageBench.create();
  const versions = ["one", "two"].map((text) => buildImage({ layers: [{ text: { content: text } }] }));
  for (const image of versions) {
    await bench.store.load(ReadableStream.from([ociLayoutTar([{ image, name: NAME }])]));
  }
  const first = await bench.store.ensure(NAME, { digest: versions[0].manifest.digest });
  await bench.withFiles(first, async (dir) => {
    assert.equal(await Deno.readTextFile(`${dir}/text`), "one");
  });
});

Deno.test("unused images are deleted while the disk is full, the least recently used first", async () => {
  await using registry = await startRegistry();
  await using bench = await ImageBench.create();
  const { store } = bench;
  const images = ["a", "b", "c", "d"].map((text) => buildImage({ layers: [{ text: { content: text } }] }));
  const names = [];
  for (const [i, image] of images.entries()) {
    await registry.push(image, `test/${i}:1`);
    const { name } = await store.pull(`${registry.host}/test/${i}:1`);
    names.push(name);
  }
  const [a, b, c, d] = names;
  await store.load(ReadableStream.from([ociLayoutTar([{ image: images[3], name: NAME }])]));
  const remove = async (
    options: { needed?: string[]; most?: number; afterMs?: number; nowMs?: number; by?: ImageStore } = {},
  ) => {
    const { needed = [], most = Infinity, afterMs = KEPT_IMAGE_MS + 1, by = bench.newStore() } = options;
    const { nowMs = Date.now() + afterMs } = options;
    let left = most;
    const isGarbage = ({ name }: StoredImage) => !needed.includes(name);
    await bench.newStore().noteUse((image) => !isGarbage(image));
    return await by.removeUnused({
      findGarbage: () => Promise.resolve(left-- > 0 ? isGarbage : undefined),
      nowMs: () => nowMs,
    });
  };
  assert.deepEqual(await remove({ afterMs: 0 }), [], "images that were used recently are kept");
  const nowMs = Date.now() + KEPT_IMAGE_MS;
  for (const name of names) await store.ensure(name);
  assert.deepEqual(await remove({ by: store, nowMs }), [], "so are those that this store has just returned");
  assert.deepEqual(await remove({ most: 0, needed: [a] }), []);
  assert.deepEqual(await remove({ most: 1 }), [b], "the use of the first image is remembered");
  assert.deepEqual(await remove({ needed: [a] }), [c, d]);
  assert.deepEqual((await bench.holdings()).images, [a, NAME].sort(), "a loaded image is kept");
  await store.remove(NAME);
  assert.deepEqual(await remove({ afterMs: -2 * KEPT_IMAGE_MS }), [a], "also after a use in the future");
  await bench.assertEmpty();
});

Deno.test("a replaced version of a loaded image is deleted only when it is not needed", async () => {
  await using bench = await ImageBench.create();
  const versions = ["one", "two"].map((text) => buildImage({ layers: [{ text: { content: text } }] }));
  for (const image of [...versions, versions[1]]) {
    await bench.store.load(ReadableStream.from([ociLayoutTar([{ image, name: NAME }])]));
  }
  const [old, current] = versions.map(({ manifest }) => manifest.digest);
  const remove = (isNeeded: (image: StoredImage) => boolean) =>
    bench.newStore().removeUnused({
      findGarbage: () => Promise.resolve((image) => !isNeeded(image)),
      nowMs: () => Date.now() + KEPT_IMAGE_MS + 1,
    });
  assert.deepEqual(await remove(({ digest, isPulled }) => digest === old && !isPulled), []);
  assert.deepEqual(await remove(() => false), [`docker.io/test/web@${old}`]);
  assert.deepEqual((await bench.store.list()).map(({ digest }) => digest), [current]);

  const name = `${BUILT_REGISTRY}/shop/web@${old}`;
  await bench.store.load(ReadableStream.from([ociLayoutTar([{ image: versions[0], name: NAME }])]), { name });
  assert.deepEqual(await remove(() => false), [], "a recovered build waits for its revision");
  await bench.store.noteUse(() => true);
  assert.deepEqual(await remove(() => false), [name]);
});
