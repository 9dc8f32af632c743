import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { runCli } from "../../cli/testing/run_cli.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import type { TestNode } from "./nodes.ts";
import { MemoryImage } from "../../runtime/mirror/testing/memory_image.ts";

/** Runs a command line, and returns all its output as one line. */
async function cli({ running }: TestNode, line: string): Promise<string> {
  const { out, err } = await runCli([...line.split(" "), "--api", `127.0.0.1:${running.apiAddress.port}`]);
  return (out + err).replace(/\s+/g, " ");
}

Deno.test("a database with min_copies 2 never runs on one copy", async (t) => {
  await using shop = new MirroredShop();
  shop.minCopies = 2;
  const { holder, mirror, voter } = await shop.start();
  const set = (count: number) => cli(holder, `volume set ${VOLUME} --min-copies ${count}`);
  await shop.commit(holder, "first");

  await t.step("a restore has the minimum before it stops the database, and keeps it", async () => {
    const photo = `${holder.dataDir}/volumes/${VOLUME}/data/photo`, photoBytes = 4 << 20;
    Deno.writeFileSync(photo, new Uint8Array(photoBytes).fill(1));
    await cli(holder, "backup shop");
    Deno.removeSync(photo);
    await shop.commit(holder, "replaced");

    using stack = new DisposableStack();
    const { prototype, prototype: { write } } = MemoryImage, written = { running: 0, stopped: 0 };
    stack.defer(() => void (prototype.write = write));
    prototype.write = function (blocks, data) {
      written[shop.runsOn(holder) ? "running" : "stopped"] += data.length;
      return write.call(this, blocks, data);
    };
    const others = shop.nodes.filter((node) => node !== holder).map((node) => shop.blocksOf(node));
    for (const blocks of others) blocks.lacking = "no room";
    assert.match(
      await cli(holder, "backup restore shop"),
      /only 1 of the 2 copies .*n.: no room.*--min-copies 1/,
    );
    assert.deepEqual(written, { running: 0, stopped: 0 });

    for (const blocks of others) blocks.lacking = undefined;
    const [, kept] = /kept as (\S+)/.exec(await cli(holder, "backup restore shop"))!;
    assert(written.running > 2 * photoBytes && written.stopped < photoBytes / 2, JSON.stringify(written));
    Deno.removeSync(photo);
    assert.deepEqual(shop.rows(holder), ["first"]);
    await until(
      "the old image is a volume",
      () => existsSync(`${holder.dataDir}/volumes/${kept}/data/replaced`),
    );
    await cli(holder, `volume remove ${kept}`);
    assert.match(await cli(holder, "volume list"), /restored as of.*writes need 2\): n. in sync, n. in sync/);
    assert.match(
      await cli(holder, "volume list"),
      /has the two-trip path, with slower mirrored writes: its copies are in memory/,
    );
  });

  await t.step("it is raised only with enough copies", async () => {
    assert.match(await set(3), /exceeds its number of copies/);
    await set(1);
    assert.match((await shop.deploy()).join(), /stays 1, because it was lowered/);
    assert.equal(await set(2), `${VOLUME} Applied the settings to the volume "${VOLUME}". `);
  });

  await t.step("without its mirror it confirms nothing, and says why", async () => {
    shop.blocksOf(voter).lacking = "QEMU is missing";
    shop.fail(mirror);
    await assert.rejects(shop.commit(holder, "unconfirmed"), /unmounted/);
    await until(
      "it says why",
      async () =>
        /only 1 of the 2 copies.*--min-copies 1.*QEMU is missing/.test(await cli(holder, "volume list")),
    );
    assert.equal(shop.runsOn(holder), false);
    const [check, plan] = await Promise.all([
      cli(holder, "check"),
      cli(holder, `node lost --dry-run ${mirror.name}`),
    ]);
    assert.match(check, /Critical: Node n\d is down.* Volume shop_pg has 1 of 2 copies.* Fix: /);
    assert.match(plan, /LOWERED from 2 to 1/);
  });

  await t.step("it returns by itself once another node can store a copy", async () => {
    shop.blocksOf(voter).lacking = undefined;
    await until("it runs", () => shop.runsOn(holder));
    assert.deepEqual([shop.inSync(holder), shop.rows(holder)[0]], [[holder.name, voter.name], "first"]);
  });
});

Deno.test("node lost continues with an outdated copy, and announces the loss", async () => {
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start();
  await shop.commit(holder, "first");
  // The mirror is dropped, and no catch-up touches it.
  const { registers, volumeRecords } = voter.running, [{ id }] = volumeRecords.registers(VOLUME);
  const calls = holder.running.cluster.membership, { locate } = calls;
  calls.locate = (id) => id === mirror.identity.nodeId ? undefined : locate.call(calls, id);
  shop.blocksOf(mirror).isCutOff = true;
  await shop.commit(holder, "on one copy");
  shop.fail(holder);
  shop.blocksOf(mirror).isCutOff = false;
  // Shortens the wait for the lease of the lost node.
  await registers.change(
    volumeRecords.get(id)!,
    (current) => ({ ...current, leaseMs: 0, priorLeaseMs: 500 }),
  );

  const output = await cli(voter, `node lost --yes ${holder.name}`);
  assert.match(output, new RegExp(`OUTDATED copy on ${mirror.name}.*later changes are missing.*started`));
  await until("it runs with two copies", () => shop.runsOn(mirror) && shop.inSync(mirror).length === 2);
  await shop.commit(mirror, "later");
  assert.deepEqual(shop.rows(mirror), ["first", "later"]);
  assert.match(await cli(mirror, "volume list"), /restored as of/);
});
