import assert from "node:assert/strict";
import { builtImage } from "../storage/images/built_images.ts";
import { KEPT_IMAGE_MS } from "../../runtime/image/records.ts";
import { ImageBench } from "../../runtime/image/testing.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { fake } from "../../tests/support/fake.ts";
import { buildImage, ociLayoutTar, type TestImage } from "../../tests/support/images.ts";
import { startRegistry } from "../../tests/support/registry.ts";
import { ImageGarbage, type ImageGarbageOptions } from "../storage/images/image_garbage.ts";
import { requiredImages } from "../apps/in_use.ts";

Deno.test("a nearly full node keeps only images of workloads, schedules, rollbacks and archives", async () => {
  await using registry = await startRegistry();
  await using bench = await ImageBench.create();
  const build = (text: string) => buildImage({ layers: [{ text: { content: text } }] });
  const pull = async (name: string): Promise<string> => {
    const image = build(name);
    await registry.push(image, `test/${name}`);
    const pulled = await bench.store.pull(`${registry.host}/test/${name}`);
    assert.equal(pulled.digest, image.manifest.digest);
    return pulled.name;
  };
  const load = async (image: TestImage, name: string) => {
    await bench.store.load(ReadableStream.from([ociLayoutTar([{ image, name }])]));
  };
  const names = ["unused:1", "unused:2", "running:1", "scheduled:1", "app:1", "app:2", "app:3", "copy:1"];
  // Possibly copied from the member that runs it, and in no registry.
  const elsewhere = await pull("elsewhere:1");
  const [old, older, running, scheduled, app1, app2, app3, copy] = await Promise.all(names.map(pull));
  const [built1, built2, built3] = ["1", "2", "3"].map(build);
  for (const image of [built1, built2, built3]) await load(image, "docker.io/test/built:latest");
  const [dropped, named, nameless] = ["dropped", "named", "nameless"].map(build);
  const web = builtImage("shop", "web");
  for (const image of [dropped, named, nameless]) await load(image, `${web}:latest`);
  const request = (imageRef: string, imageDigest = "") => ({ imageRef, imageDigest, mounts: [] });
  const revisions = [[app3, built3], [app2, built2], [app2, built2], [app1, built1]] as const;
  const used = { percent: 90 };
  const notes: unknown[] = [];
  const garbage = new ImageGarbage(fake<ImageGarbageOptions>({
    nodeName: "n1",
    images: bench.newStore(),
    imageRecords: { built: () => [], list: () => [{ name: copy, digest: build("copy:1").manifest.digest }] },
    engine: {
      diskLevels: () =>
        Promise.resolve({
          data: { free: { bytes: 100 - used.percent, inodes: 0 }, total: { bytes: 100, inodes: 0 } },
        }),
    },
    diskReserve: 0.05,
    manager: { list: () => [{ record: { request: request("any", build("running:1").manifest.digest) } }] },
    events: { emit: (_node, event) => notes.push(event?.value) },
    imageDiskLimit: 0.85,
    required: () =>
      requiredImages(
        fake<Parameters<typeof requiredImages>[0]>({
          core: {
            list: () => [{
              workload: { sourceRequest: request("any", build("elsewhere:1").manifest.digest) },
            }],
          },
          schedules: { list: () => [{ request: request(scheduled) }] },
          pools: { list: () => [] },
          apps: {
            names: new Set(["shop"]),
            rollout: () => undefined,
            revisions: {
              unreadable: () => new Set(),
              summaries: () =>
                revisions.map(([app, { manifest }]) => ({
                  images: [
                    { service: "app", ...request(app) },
                    { service: "built", ...request("test/built", manifest.digest) },
                    { service: "web", ...request(web, named.manifest.digest) },
                  ],
                })),
            },
          },
        }),
      ),
    nowMs: () => Date.now() + KEPT_IMAGE_MS + 1,
    signal: new AbortController().signal,
    log: silentLog,
  }));
  const present = async () => new Set((await bench.holdings()).images);
  const before = await present();

  used.percent = 85;
  await garbage.collect();
  const all = await present();
  assert.deepEqual(before.difference(all), new Set([`${web}@${dropped.manifest.digest}`, `${web}:latest`]));
  used.percent = 90;
  await garbage.collect();
  assert.deepEqual(all.difference(await present()), new Set([old, older, app1]));
  assert((await present()).isSupersetOf(new Set([running, elsewhere, scheduled, app2, app3, copy])));
  assert.deepEqual(notes, [
    'node "n1" has deleted 3 unused images to free space on its disk, which was 90 % full',
  ]);
  const few = await pull("late:1");
  used.percent = 60;
  await garbage.reclaim("volumes", 35);
  assert((await present()).has(few), "35 bytes are free besides the reserve");
  await garbage.reclaim("volumes", 36);
  assert(!(await present()).has(few));
  const first = await bench.store.ensure("test/built", { digest: built1.manifest.digest });
  assert.equal(first.digest, built1.manifest.digest, "no registry has it, and a rollback may need it");
});
