import assert from "node:assert/strict";
import type { DiskAmount, DiskLevel } from "../../../runtime/kernel/disk_level.ts";
import type { StoredImage } from "../../../runtime/image/mod.ts";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { sentImage } from "../../spec/mounted_images.ts";
import { builtImage } from "./built_images.ts";
import { ImageGarbage, type ImageGarbageOptions, NAME_GRACE_MS } from "./image_garbage.ts";
import { ImageRecords } from "./image_records.ts";

const OLD = [1, 2, 3, 4, 5].map((version) => `docker.io/test/old:${version}`);

/** Returns a node whose disk has 100 bytes and inodes. Each image takes 10 of both, and has its name as its digest. */
async function nodeWith(names: string[], volumes?: DiskLevel) {
  const imageRecords = new ImageRecords(await memoryStore());
  const required = { current: new Set<string>(), history: new Set<string>(), unreadable: new Set<string>() };
  const state = { names: new Set(names), data: { bytes: 0, inodes: 0 }, searches: 0, aheadMs: 0 };
  const free = (resource: keyof DiskAmount) => 100 - state.data[resource] - 10 * state.names.size;
  const levels = () => ({
    data: { free: { bytes: free("bytes"), inodes: free("inodes") }, total: { bytes: 100, inodes: 100 } },
    volumes,
  });
  const stored = (name: string): StoredImage => ({ name, digest: name, isPulled: true });
  const garbage = new ImageGarbage(fake<ImageGarbageOptions>({
    nodeName: "n1",
    images: {
      noteUse: () => Promise.resolve(),
      async removeUnused({ findGarbage }) {
        state.searches++;
        for (const name of state.names) if ((await findGarbage())?.(stored(name))) state.names.delete(name);
        return [];
      },
    },
    imageRecords,
    engine: { diskLevels: () => Promise.resolve(levels()) },
    manager: { list: () => [] },
    imageDiskLimit: 0.85,
    diskReserve: 0.05,
    required: () => Promise.resolve(required),
    nowMs: () => Date.now() + state.aheadMs,
    signal: new AbortController().signal,
    log: silentLog,
  }));
  return Object.assign(state, required, {
    garbage,
    load: (name: string) => imageRecords.put({ name, digest: name, nodeId: "n1", nodeName: "n1" }),
    async watch() {
      garbage.reclaimIfLow(levels());
      await nextTurn();
    },
  });
}

Deno.test("a built image loses its name a day after its last revision, and goes", async () => {
  const [used, unused] = ["./used", "./unused"].map((path) => `${sentImage("shop", path)}:latest`);
  const [web, suspended] = ["shop", "blog"].map((application) => `${builtImage(application, "web")}:latest`);
  const node = await nodeWith([used, unused, web, suspended, "loaded:1"]);
  for (const name of node.names) await node.load(name);
  node.history.add(used).add(web);
  node.unreadable.add("blog");
  const keptAfter = async (days: number) => {
    node.aheadMs = days * NAME_GRACE_MS;
    await node.garbage.collect();
    return [...node.names];
  };
  assert.ok((await keptAfter(0.5)).includes(unused), "its deployment may still follow");
  assert.deepEqual(await keptAfter(2), [used, web, suspended, "loaded:1"]);
  node.history.delete(web);
  assert.ok((await keptAfter(2.5)).includes(web), "up may follow down");
  assert.deepEqual(await keptAfter(4), [used, suspended, "loaded:1"]);
});

Deno.test("only as many images go as the free space requires, and only on their own disk", async () => {
  const node = await nodeWith(OLD, { free: { bytes: 0, inodes: 0 }, total: { bytes: 500, inodes: 0 } });
  await node.garbage.reclaim("data", 45);
  await node.garbage.reclaim("volumes", 60);
  assert.equal(node.searches, 0);
  await node.garbage.reclaim("data", 60);
  assert.deepEqual([...node.names], OLD.slice(2));
});

Deno.test("a copy from a member stays for an old revision if no registry has it", async () => {
  const copies = [`${builtImage("shop", "web")}:1`, "docker.io/test/loaded:1"];
  const node = await nodeWith([...copies, ...OLD]);
  await node.load("docker.io/test/loaded:2");
  for (const name of node.names) node.history.add(name);
  await node.garbage.reclaim("data", Infinity);
  assert.deepEqual([...node.names], copies);
});

for (const [resource, reserve] of [["bytes", 5], ["inodes", 25]] as const) {
  Deno.test(`images go before a writer reaches the reserve of ${resource}`, async () => {
    const node = await nodeWith(OLD);
    while ((node.data[resource] += 2) < 100 - reserve) {
      assert.ok(node.data[resource] + 10 * node.names.size < 100 - reserve);
      await node.watch();
    }
    await node.watch();
    const { searches } = node;
    await node.watch();
    assert.equal(node.searches, searches, "a disk that stays full costs nothing");
  });
}
