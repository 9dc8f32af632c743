import assert from "node:assert/strict";
import { CopyFiles } from "../../agent/storage/mirrors/copy_files.ts";
import { amend } from "../../agent/storage/mirrors/core/steps.ts";
import { copiesOf, minCopiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import type { TestNode } from "./nodes.ts";

/** Runs a command line, and returns all its output as one line. */
async function cli({ running }: TestNode, line: string): Promise<string> {
  const { out, err } = await runCli([...line.split(" "), "--api", `127.0.0.1:${running.apiAddress.port}`]);
  return (out + err).replace(/\s+/g, " ");
}

function valueOn({ running }: TestNode) {
  return running.volumeRecords.registers(VOLUME)[0];
}

Deno.test("a volume of 0.5.0 gets a spare, which never blocks the removal of a node", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start();
  const instances = () =>
    holder.running.cluster.core.list().map((
      { workload: { generation, restarts } },
    ) => [generation, restarts]);
  const before = instances();
  let added: TestNode;

  await step("check warns while no node has room for it", async () => {
    shop.blocksOf(voter).lacking = "no room";
    const value = valueOn(holder);
    await holder.running.registers.change(value, amend(value, { minCopies: 0, requestedMin: 0 }));
    assert.match(await cli(holder, "check"), /shop_pg has no spare copy.*add a node .*--min-copies 1/);
  });

  await step("the minimum rises once a new node has it in sync", async () => {
    added = await shop.join("n4");
    await until("the minimum is 2", () => minCopiesOf(valueOn(holder)) === 2);
    assert.deepEqual(shop.inSync(holder), [holder.name, mirror.name, added.name]);
    assert.doesNotMatch(await cli(holder, "check"), /spare/);
  });

  await step("node remove lowers the minimum, and says so", async () => {
    const output = await cli(holder, `node remove ${added.name} --yes`);
    assert.match(output, /loses its spare copy.*LOWERED from 2 to 1.*cordoned n4.*LOWERED from 2 to 1/);
    assert.deepEqual([minCopiesOf(valueOn(holder)), shop.inSync(holder)], [1, [holder.name, mirror.name]]);
    await shop.commit(holder, "on two copies");
  });

  assert.deepEqual(instances(), before, "the database was never restarted");
});

Deno.test("the defaults give way to a restore, a full disk and node lost", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  shop.minCopies = 0;
  const { holder, mirror, voter } = await shop.start();
  await shop.commit(holder, "saved");
  await cli(holder, "backup shop");
  await shop.commit(holder, "replaced");
  let added: TestNode;

  await step("a restore for which no other node has room lowers it until they have", async () => {
    for (const node of [mirror, voter]) shop.blocksOf(node).lacking = "no room";
    assert.match(await cli(holder, "restore shop --yes"), /are restored, but .*LOWERED from 2 to 1/);
    assert.deepEqual([shop.runsOn(holder), shop.rows(holder)], [true, ["saved"]]);
    for (const node of [mirror, voter]) shop.blocksOf(node).lacking = undefined;
    await until("the minimum is 2", () => minCopiesOf(valueOn(holder)) === 2);
  });

  await step("a copy leaves a disk that fills up", async () => {
    const { id } = copiesOf(valueOn(holder)).find(({ nodeName }) => nodeName === voter.name)!;
    const { prototype, prototype: { room } } = CopyFiles;
    using stubs = new DisposableStack();
    stubs.defer(() => void (prototype.room = room));
    prototype.room = async function (copyId) {
      const isFull = this.list().some((each) => each.id === id);
      return { ...await room.call(this, copyId), ...isFull && { roomBytes: 0 } };
    };
    added = await shop.join("n4");
    await until(
      "it has moved",
      () => shop.inSync(holder).sort().join() === [holder.name, mirror.name, added.name].sort().join(),
    );
    shop.blocksOf(voter).lacking = "no room";
  });

  await step("a node that is away does not lower it, but one that is lost does", async () => {
    shop.fail(added);
    await shop.commit(holder, "on two copies");
    await until("the copy is dropped", () => shop.inSync(holder).length === 2);
    assert.equal(minCopiesOf(valueOn(holder)), 2);
    const output = await until("it is declared lost", async () => {
      const text = await cli(holder, `node lost ${added.name} --yes`);
      return text.includes("revoked") ? text : undefined;
    });
    assert.match(output, /revoked .*LOWERED from 2 to 1.*rises again/);
    assert.deepEqual([minCopiesOf(valueOn(holder)), valueOn(holder).mirroring!.wanted], [1, 2]);
  });
});
