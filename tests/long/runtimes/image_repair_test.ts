import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { startFaultRegistry } from "../../support/fault_registry.ts";
import { blobPath, blobsOf, buildImage, ociLayoutTar } from "../../support/images.ts";
import { randomBytes } from "../../support/random.ts";
import { ImageBench } from "../../../runtime/image/testing.ts";

const NOISE = randomBytes(1_500_000);
const IMAGE = buildImage({
  layers: [
    { noise: { bytes: NOISE }, gone: { content: "gone" }, "dir/old": { content: "old" } },
    { ".wh.gone": {}, "dir/.wh..wh..opq": {}, "dir/new": { content: "new" }, link: { symlink: "noise" } },
  ],
});

Deno.test("damaged blobs and layers are repaired when their image comes again", async (t) => {
  await using bench = await ImageBench.create();
  await using registry = startFaultRegistry();
  const name = registry.add(IMAGE, "test/repair:1");
  const content = `${bench.containerd.dir}/root/io.containerd.content.v1.content`;
  const snapshots = `${bench.containerd.dir}/root/io.containerd.snapshotter.v1.overlayfs/snapshots`;
  const [lower, upper] = [1, 2].map((number) => `${snapshots}/${number}/fs`);
  const blobs = blobsOf(IMAGE).map(({ digest }) => `${content}/${blobPath(digest)}`);
  const ways = {
    pull: () => bench.store.pull(name),
    load: () => bench.store.load(ReadableStream.from([ociLayoutTar([{ image: IMAGE, name }])])),
  };
  await ways.pull();
  const holdings = await bench.holdings();
  for (const [way, fetch] of Object.entries(ways)) {
    await t.step(`by a ${way}`, async () => {
      const [large, small, config, manifest] = blobs;
      await Deno.writeFile(large, new Uint8Array(IMAGE.layers[0].size));
      for (const path of [small, manifest, `${lower}/noise`]) await Deno.truncate(path);
      for (const path of [config, `${upper}/dir`, `${upper}/gone`]) {
        await Deno.remove(path, { recursive: true });
      }
      await fetch();
      assert.deepEqual(
        blobs.map((path) => Deno.readFileSync(path)),
        blobsOf(IMAGE).map(({ bytes }) => bytes),
      );
      await bench.withFiles(await bench.store.ensure(name), (dir) => {
        assert.deepEqual(Deno.readFileSync(`${dir}/link`), NOISE);
        assert.deepEqual([...Deno.readDirSync(`${dir}/dir`)].map((entry) => entry.name), ["new"]);
        assert.equal(existsSync(`${dir}/gone`), false);
      });
      const { snapshots, leases, ingests } = await bench.holdings();
      assert.deepEqual([snapshots, leases, ingests], [holdings.snapshots, [], []]);
    });
  }
  await t.step("intact files stay in place", async () => {
    const inodes = () =>
      [`${lower}/noise`, `${upper}/dir/new`, ...blobs].map((path) => Deno.statSync(path).ino);
    const before = inodes();
    for (const fetch of Object.values(ways)) await fetch();
    assert.deepEqual(inodes(), before);
  });
  await t.step("a download whose key is lost is removed at the next start", async () => {
    await Deno.mkdir(`${content}/ingest/lost`);
    await Deno.writeTextFile(`${content}/ingest/lost/ref`, "");
    await Deno.writeTextFile(`${content}/ingest/lost/data`, "data");
    await bench.newStore().start();
    assert.equal(existsSync(`${content}/ingest/lost`), false);
  });
});
