import assert from "node:assert/strict";
import { copiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import type { MemoryPrimary } from "../../runtime/mirror/testing/memory_primary.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import type { TestNode } from "./nodes.ts";

Deno.test("a volume journals its data once it has several writers", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  const { holder, mirror } = await shop.start();
  const mountOn = (node: TestNode) => {
    const copies = copiesOf(node.running.volumeRecords.registers(VOLUME)[0]);
    const { id } = copies.find(({ nodeName }) => nodeName === node.name)!;
    return shop.blocksOf(node).copy(id, "").primary as MemoryPrimary;
  };
  const modeOn = async (node: TestNode) => (await mountOn(node).fileSystem())?.dataMode;
  const untilAllRun = (node: TestNode) =>
    until("all services run", () => {
      const running = node.running.cluster.core.list().filter(({ isSelf, workload }) =>
        isSelf && workload.status === "running"
      );
      return running.length === 1 + shop.sharers.length;
    });

  await step("the first start after a mount of 0.4.0 mounts the volume again", async () => {
    await shop.commit(holder, "first");
    mountOn(holder).forgetDataMode();
    await shop.deploy("db:2");
    assert.equal(await modeOn(holder), "ordered");
  });

  await step("a reader does not count", async () => {
    shop.sharers = [{ name: "backup", readOnly: true }];
    assert.deepEqual(await shop.deploy("db:2"), []);
    assert.equal(await modeOn(holder), "ordered");
  });

  await step("a second writer is announced, and the services restart", async () => {
    shop.sharers.push({ name: "cache", readOnly: false });
    assert.match((await shop.deploy("db:2")).join(), /gets a second writer.*may restart once/);
    await until("the volume journals its data", async () => await modeOn(holder) === "journaled");
    await untilAllRun(holder);
    await shop.untilProtected();
    assert.deepEqual(await shop.deploy("db:2"), []);
  });

  await step("the mount of a failover journals from the start", async () => {
    shop.fail(holder);
    assert.equal(await until("the mirror mounts the volume", () => modeOn(mirror)), "journaled");
    await untilAllRun(mirror);
    assert.deepEqual(shop.rows(mirror), ["first"]);
  });
});
