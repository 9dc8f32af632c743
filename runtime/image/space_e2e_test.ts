import assert from "node:assert/strict";
import { once } from "node:events";
import { startFaultRegistry } from "../../tests/support/fault_registry.ts";
import { buildImage, ociLayoutTar } from "../../tests/support/images.ts";
import { randomBytes } from "../../tests/support/random.ts";
import { ImageSpace } from "./space.ts";
import { ImageBench, must, refusal } from "./testing.ts";

const MIB = 1 << 20;
/** On a disk of 80 MiB, the reserve and the margin have 30 MiB each, which leaves 20 MiB. */
const RESERVE = 0.375;

Deno.test("images stay out of the disk's reserve", async (t) => {
  await using bench = await ImageBench.create();
  await bench.containerd.stop();
  const root = `${bench.containerd.dir}/root`;
  await must("mount", "-t", "tmpfs", "-o", "size=80m,nr_inodes=1000", "tmpfs", root);
  await bench.containerd.start();
  await using registry = startFaultRegistry();
  const store = bench.newStore({ diskReserve: RESERVE });
  const noise = (bytes: number) =>
    buildImage({ layers: [{ a: { bytes: randomBytes(bytes) } }], compression: "none" });
  const zeros = buildImage({ layers: [{ a: { bytes: new Uint8Array(22 * MIB) } }] });
  const filler = `${root}/filler`;

  await t.step("a download that is too large does not begin", async () => {
    const image = noise(21 * MIB);
    await assert.rejects(
      store.ensure(registry.add(image, "large:1")),
      refusal(
        "exhausted",
        /large:1": it needs 21.0 MiB, and the node's disk has 19\.\d MiB free besides its/,
      ),
    );
    assert.deepEqual(registry.matching({ kind: "blob" }).map(({ target }) => target), [image.config.digest]);
    await bench.assertEmpty();
  });
  await t.step("a download ends when another writer has taken its space", async () => {
    const image = noise(8 * MIB);
    registry.fault = ({ target }) => {
      if (target === image.layers[0].digest) Deno.writeFileSync(filler, new Uint8Array(16 * MIB));
      return undefined;
    };
    await assert.rejects(
      store.ensure(registry.add(image, "late:1")),
      refusal("exhausted", /it needs [34]\./),
    );
    await Deno.remove(filler);
    await bench.assertEmpty();
  });
  await t.step("a small layer with large files is not kept, whether pulled or loaded", async () => {
    const reason = /its unpacked files would use up the space that the node's disk keeps in reserve/;
    await assert.rejects(store.ensure(registry.add(zeros, "zeros:1")), refusal("exhausted", reason));
    const archive = ociLayoutTar([{ image: zeros, name: "registry.example/zeros:1" }]);
    await assert.rejects(store.load(ReadableStream.from([archive])), refusal("exhausted", reason));
    await bench.assertEmpty();
  });
  await t.step("a writer is aborted while it runs", async () => {
    const space = new ImageSpace({ client: bench.client, diskReserve: RESERVE }, "unpack");
    const work = async (signal: AbortSignal) => {
      const aborted = once(signal, "abort");
      await Deno.writeFile(filler, new Uint8Array(21 * MIB));
      await aborted;
    };
    await assert.rejects(space.watch(work, { dir: root }), refusal("exhausted", /keeps in reserve/));
    await Deno.remove(filler);
  });
  await t.step("a layer with too many files is not kept", async () => {
    const files = Object.fromEntries(Array.from({ length: 400 }, (_, n) => [`${n}`, { content: "" }]));
    const name = registry.add(buildImage({ layers: [files] }), "files:1");
    await assert.rejects(store.ensure(name), refusal("exhausted", /use up the inodes/));
    await bench.assertEmpty();
  });
  await t.step("unused images make space, and an image that the node has needs none", async () => {
    const name = registry.add(buildImage({ layers: [{ a: { bytes: new Uint8Array(8 * MIB) } }] }), "fits:1");
    await Deno.writeFile(filler, new Uint8Array(16 * MIB));
    store.whenFull(async (_disk, bytes) => bytes === Infinity ? await Deno.remove(filler) : undefined);
    await store.ensure(name);
    await Deno.writeFile(filler, new Uint8Array(50 * MIB));
    await store.pull(name);
  });
});
