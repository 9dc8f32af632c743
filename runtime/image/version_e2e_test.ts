import assert from "node:assert/strict";
import { startFaultRegistry } from "../../tests/support/fault_registry.ts";
import { buildImage, ociLayoutTar } from "../../tests/support/images.ts";
import { ImageBench, refusal } from "./testing.ts";

async function* whole(bytes: Uint8Array): AsyncIterable<Uint8Array> {
  yield await Promise.resolve(bytes);
}

Deno.test("a pinned version stays available after its tag has moved", async (t) => {
  await using bench = await ImageBench.create();
  await using registry = startFaultRegistry();
  const [old, next] = ["old", "new"].map((content) => buildImage({ layers: [{ version: { content } }] }));
  const { digest } = old.manifest;
  const name = registry.add(old, "test/web:1");
  const versionOf = (image: Awaited<ReturnType<typeof bench.store.ensure>>) =>
    bench.withFiles(image, (dir) => Deno.readTextFile(`${dir}/version`));
  await bench.store.ensure(name);
  registry.add(next, "test/web:1");

  await t.step("the tag moves to another image on this node", async () => {
    await bench.store.pull(name);
    const image = await bench.store.ensure(name, { digest });
    assert.deepEqual([image.name, image.digest, await versionOf(image)], [name, digest, "old"]);
    assert.equal(await versionOf(await bench.store.ensure(name)), "new", "the tag is not turned back");
  });
  await t.step("a node without the image, behind a mirror without it", async () => {
    await using other = await ImageBench.create();
    await using mirror = startFaultRegistry();
    mirror.add(next, "test/web:1");
    const store = other.newStore({ mirrors: { [registry.host]: [mirror.baseUrl] } });
    assert.equal((await store.ensure(name, { digest })).digest, digest);
    assert.equal((await store.ensure(name)).digest, next.manifest.digest);
  });
  await t.step("a version on this node counts only for its repository", async () => {
    await using other = await ImageBench.create();
    const nowhere = "docker.io/test/archived:1";
    registry.fault = () => ({ kind: "status", status: 404 });
    const store = other.newStore({ mirrors: { "docker.io": [registry.baseUrl] } });
    await other.store.load(whole(ociLayoutTar([{ image: old, name: "test/archived:2" }])));
    const image = await store.ensure(nowhere, { digest });
    assert.deepEqual([image.name, image.digest], [nowhere, digest]);
    const asked = registry.requests.length;
    assert.equal((await store.ensure(`${nowhere}@${digest}`)).digest, digest);
    assert.equal(registry.requests.length, asked, "a digest in the reference is looked for here first too");
    await assert.rejects(store.ensure("test/other:1", { digest }), { code: "not-found" });
    await assert.rejects(store.ensure(`test/archive@${digest}`), { code: "not-found" });
    await assert.rejects(
      store.ensure("hypercore.internal/shop/web", { digest }),
      /no reachable node has this build/,
    );
  });
  await t.step("a missing version is reported", async () => {
    await using other = await ImageBench.create();
    registry.fault = () => ({ kind: "status", status: 404 });
    await assert.rejects(
      other.store.ensure(name, { digest }),
      refusal(
        "not-found",
        /Cannot use image ".*test\/web:1" in the version sha256:\w+: it is not on this node, and/,
      ),
    );
  });
});
