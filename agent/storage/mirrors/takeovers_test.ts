import assert from "node:assert/strict";
import { MirroredShop } from "../../../tests/cluster/mirrored_shop.ts";
import { until } from "../../../tests/support/until.ts";

Deno.test("a database continues on its mirror with all confirmed writes", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  // By default, nodes reschedule nothing in the first 15 s after they have joined. The volume's voters still need their majority.
  const { holder, mirror } = await shop.start({ quorum: "any" });
  await shop.commit(holder, "1 mirrored");

  await step("a mirror that is cut off is dropped before a write is confirmed", async () => {
    shop.blocksOf(mirror).isCutOff = true;
    await shop.commit(holder, "2 without the mirror");
    assert.deepEqual(shop.inSync(holder), [holder.name]);
  });

  await step("it resyncs when it is back", async () => {
    shop.blocksOf(mirror).isCutOff = false;
    await shop.untilProtected();
    await shop.commit(holder, "3 mirrored again");
  });

  await step("it takes over when the database's node fails", async () => {
    shop.fail(holder);
    await until("the database runs on the mirror", () => shop.runsOn(mirror));
    assert.deepEqual(shop.rows(mirror), ["1 mirrored", "2 without the mirror", "3 mirrored again"]);
    assert.deepEqual(shop.inSync(mirror), [mirror.name]);
  });
});
