import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import type { Register } from "../../agent/storage/volumes/core/register.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { CopyService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { unpackImage } from "../../runtime/mirror/testing/memory_files.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import type { TestNode } from "./nodes.ts";

/** Runs a command line that must succeed, and returns its output. */
async function cli({ running }: TestNode, line: string): Promise<string> {
  const { code, out, err } = await runCli([
    ...line.split(" "),
    "--api",
    `127.0.0.1:${running.apiAddress.port}`,
  ]);
  assert.equal(code, 0, out + err);
  return out + err;
}

/** Starts a database with three copies in sync, of which writes need two. Returns the primary first. */
async function withThreeCopies(shop: MirroredShop): Promise<TestNode[]> {
  const { holder } = await shop.start();
  await cli(holder, `volume set ${VOLUME} --copies 3 --min-copies 2`);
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

/** Returns the names of the files that a node's copy would have after a power cut. */
async function storedFiles(shop: MirroredShop, node: TestNode): Promise<string[]> {
  const { id } = registerOn(node).mirroring!.copies.find(({ nodeName }) => nodeName === node.name)!;
  const dir = `${node.dataDir}/unpacked-${crypto.randomUUID()}`;
  await unpackImage(shop.blocksOf(node).copy(id, "").image, dir);
  return readdirSync(dir).sort();
}

Deno.test("machines that shut down together keep all copies whole and in sync", async () => {
  await using shop = new MirroredShop();
  const [primary, ...mirrors] = await withThreeCopies(shop);
  for (const { name } of mirrors) await cli(primary, `cordon ${name}`);
  saveAtStop(primary, "state");
  // The database takes until the idle machines have nothing else to wait for.
  const mayExit = Promise.withResolvers<void>();
  const end = primary.engine.end.bind(primary.engine);
  primary.engine.end = (...args) => mayExit.promise.then(() => end(...args));

  const shutdowns = [primary, ...mirrors].map(({ running }) => running.shutDown());
  for (const { name, identity } of mirrors) {
    const copies = primary.running.network.client(CopyService, identity.nodeId);
    await until(`${name} is idle`, async () => (await copies.probe({})).refusal === "it is shutting down");
  }
  mayExit.resolve();
  await Promise.all(shutdowns);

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
