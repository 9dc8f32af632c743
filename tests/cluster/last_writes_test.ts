import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import type { Register } from "../../agent/storage/volumes/core/register.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { CopyService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { unpackImage } from "../../runtime/mirror/testing/memory_files.ts";
import type { MemoryCopy } from "../../runtime/mirror/testing/memory_store.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import type { TestNode } from "./nodes.ts";

async function run({ running }: TestNode, line: string): Promise<{ code: number; text: string }> {
  const { code, out, err } = await runCli([
    ...line.split(" "),
    "--api",
    `127.0.0.1:${running.apiAddress.port}`,
  ]);
  return { code, text: out + err };
}

/** Runs a command line that must succeed. */
async function cli(node: TestNode, line: string): Promise<void> {
  const { code, text } = await run(node, line);
  assert.equal(code, 0, text);
}

/** Starts a database with the default of three copies, of which writes need two. Returns the primary first. */
async function withThreeCopies(shop: MirroredShop): Promise<TestNode[]> {
  shop.minCopies = 0;
  const { holder } = await shop.start();
  await until("all nodes know the copies", () => shop.nodes.every((node) => shop.inSync(node).length === 3));
  return [holder, ...shop.nodes.filter((node) => node !== holder)];
}

/** Makes the database write a file, without syncing it, as the last thing that it does at its next stop. */
function saveAtStop({ engine, dataDir }: TestNode, file: string): void {
  const { exit } = engine;
  engine.exit = (id, exitCode) => {
    engine.exit = exit;
    Deno.writeTextFileSync(`${dataDir}/volumes/${VOLUME}/data/${file}`, "saved");
    engine.exit(id, exitCode);
  };
}

function registerOn({ running }: TestNode): Register {
  return running.volumeRecords.registers(VOLUME)[0];
}

function copyOn(shop: MirroredShop, node: TestNode): MemoryCopy {
  const { id } = registerOn(node).mirroring!.copies.find(({ nodeName }) => nodeName === node.name)!;
  return shop.blocksOf(node).copy(id, "");
}

/** Returns the names of the files that a node's copy would have after a power cut. */
async function storedFiles(shop: MirroredShop, node: TestNode): Promise<string[]> {
  const dir = `${node.dataDir}/unpacked-${crypto.randomUUID()}`;
  await unpackImage(copyOn(shop, node).image, dir);
  return readdirSync(dir).sort();
}

Deno.test("machines that shut down together keep all copies whole and in sync", async () => {
  await using shop = new MirroredShop();
  const [primary, ...mirrors] = await withThreeCopies(shop);
  for (const { name } of mirrors) await cli(primary, `node cordon ${name}`);
  saveAtStop(primary, "state");
  // The database takes until the idle machines have nothing else to wait for.
  const mayExit = Promise.withResolvers<void>();
  const end = primary.engine.end.bind(primary.engine);
  primary.engine.end = (...args) => mayExit.promise.then(() => end(...args));
  const { primary: mounted } = copyOn(shop, primary);
  const unmount = mounted.unmount.bind(mounted);
  const answers: boolean[] = [];
  mounted.unmount = async () => {
    for (const { running } of mirrors) {
      answers.push((await running.network.client(CopyService, primary.identity.nodeId).depart({})).isNeeded);
    }
    return await unmount();
  };

  const shutdowns = [primary, ...mirrors].map(({ running }) => running.shutDown());
  try {
    for (const { name, identity } of mirrors) {
      const copies = primary.running.network.client(CopyService, identity.nodeId);
      const isDeparting = ({ message }: Error) => message.includes("it is shutting down");
      await until(`${name} is idle`, () => copies.probe({}).then(() => false, isDeparting));
    }
  } finally {
    mayExit.resolve();
  }
  await Promise.all(shutdowns);

  assert.deepEqual(answers, [true, true], "the mirrors are needed during the unmount");
  for (const node of shop.nodes) assert.deepEqual(await storedFiles(shop, node), ["state"]);
  assert.equal(shop.inSync(primary).length, 3);
  assert.equal(registerOn(primary).mirroring!.isClean, true);
});

Deno.test("machines that shut down one after another lose no write", async (t) => {
  await using shop = new MirroredShop();
  const [primary, first, second] = await withThreeCopies(shop);
  saveAtStop(primary, "state");

  await t.step("the first mirror is dropped, and the database keeps running", async () => {
    await first.running.shutDown();
    assert.deepEqual(shop.inSync(primary).sort(), [primary.name, second.name].sort());
    await shop.commit(primary, "commit");
    assert.deepEqual([shop.runsOn(primary), shop.rows(primary)], [true, ["commit"]]);
  });

  await t.step("the second is needed, so it gets the database's last writes", async () => {
    await second.running.shutDown();
    assert.equal(shop.runsOn(primary), false);
    await primary.running.shutDown();
    for (const node of [primary, second]) {
      assert.deepEqual(await storedFiles(shop, node), ["commit", "state"]);
    }
    assert.equal(registerOn(primary).mirroring!.isClean, true);
  });
});

Deno.test("what a service saves as it stops is on the mirror when the command returns", async (t) => {
  await using shop = new MirroredShop();
  const { holder, mirror } = await shop.start();

  await t.step("stop", async () => {
    saveAtStop(holder, "stopped");
    await cli(mirror, "stop shop");
    assert.deepEqual(await storedFiles(shop, mirror), ["stopped"]);
  });

  await t.step("down", async () => {
    await cli(mirror, "start shop");
    saveAtStop(holder, "removed");
    await cli(mirror, "down shop");
    assert.deepEqual(await storedFiles(shop, mirror), ["removed", "stopped"]);
  });
});

Deno.test("a mount that has ended uncleanly is reported during and after the repair", async (t) => {
  await using shop = new MirroredShop();
  const [primary, other] = await withThreeCopies(shop);
  await shop.commit(primary, "commit");
  const shows = (line: string, text: RegExp) =>
    until(`${line} shows ${text}`, async () => text.test((await run(other, line)).text.replace(/\s+/g, " ")));
  const mayCompare = Promise.withResolvers<void>();
  using _unblock = { [Symbol.dispose]: () => mayCompare.resolve() };
  for (const node of shop.nodes.filter((each) => each !== primary)) {
    const { mirror } = copyOn(shop, node);
    const checksums = mirror.checksums.bind(mirror);
    mirror.checksums = (...args) => mayCompare.promise.then(() => checksums(...args));
  }
  await copyOn(shop, primary).primary.abort();

  await t.step("the database says how far the comparison of its copies has come", async () => {
    const progress = /comparing with n\d, 0 B of \S+ .iB/;
    const wait = new RegExp(`it starts once the copies of volume "${VOLUME}" are equal: ${progress.source}`);
    for (const line of ["list -A", "apps shop", "check"]) await shows(line, wait);
    await shows("volume list", progress);
    mayCompare.resolve();
    await until("the database runs", () => shop.runsOn(primary));
  });

  await t.step("check names the forced unmount", async () => {
    await shows("check", /It is not known whether data was lost: shop_pg was unmounted by force/);
  });
});
