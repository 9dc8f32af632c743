/** Deletes an application from an offsite target, with real restic. `make test-long NAME=recovery` runs it. */
import assert from "node:assert/strict";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { clientOf, startNodes, type TestNode, untilRecordsAgree } from "../../cluster/nodes.ts";
import { startTarget } from "../../support/offsite_targets.ts";

Deno.test("offsite backups keep a purged application until the owner asks, and then only the others", async () => {
  await using target = await startTarget("folder");
  const nowMs = Date.now();
  const options = () => ({ parts: { scheduleClock: () => nowMs } });
  let recoveryKey: string;
  {
    await using cluster = await startNodes(["n1", "n2"], options);
    const { nodes } = cluster;
    for (const { engine } of nodes) engine.onExec = withoutShell();
    await deploy(nodes[0], "shop", ["shop_db", "pgdata"]);
    await deploy(nodes[0], "wiki", ["wiki_db", "shop_shared"]);
    await run(nodes[0], "secret set shop_key", { stdin: "value" });
    await run(nodes[0], `backup offsite set ${target.url}`);
    recoveryKey = (await run(nodes[0], "backup offsite key")).trim();
    await untilRecordsAgree(nodes);
    await run(nodes[0], "backup offsite backup");
    await run(nodes[0], "backup offsite backup");

    await run(nodes[0], "down wiki");
    await run(nodes[0], "volume remove shop_shared");
    assert.match(await run(nodes[0], "remove --purge --yes shop"), /Offsite backups stay until they expire/);
    await run(nodes[0], "backup offsite restore pgdata --as proof");
    await run(nodes[0], "volume remove proof");
    // One of the two nodes is not the coordinator.
    for (const node of nodes) {
      await untilRecordsAgree(nodes);
      await run(node, "remove --purge --offsite --yes shop");
    }
    for (const volume of ["pgdata", "shop_db"]) {
      assert.match(
        await run(nodes[0], `backup offsite restore ${volume}`, { code: 1 }),
        /it has no offsite backup/,
      );
    }
    assert.equal(JSON.parse(await run(nodes[0], "backup list wiki --offsite --json")).length, 2);
  }

  await using cluster = await startNodes(["n1"], options);
  const [node] = cluster.nodes;
  node.engine.onExec = withoutShell();
  await run(node, `backup recover ${target.url} --key-file /key`, { files: { "/key": recoveryKey } });
  assert.equal(await Deno.readTextFile(`${node.dataDir}/volumes/wiki_db/data/text`), "wiki");
  assert.equal(await Deno.readTextFile(`${node.dataDir}/volumes/shop_shared/data/text`), "wiki");
  const lists = [await run(node, "apps"), await run(node, "volume list"), await run(node, "secret list")];
  assert.doesNotMatch(lists.join(""), /shop(?!_shared)|pgdata/);
  assert.match(await run(node, "usage wiki --since 1d"), /^Gap: the usage of the cluster .* was recovered/m);
});

Deno.test("a purge of a scope deletes its offsite backups, also of volumes that are long gone", async () => {
  await using target = await startTarget("folder");
  const nowMs = Date.now();
  await using cluster = await startNodes(["n1"], () => ({ parts: { scheduleClock: () => nowMs } }));
  const [node] = cluster.nodes;
  node.engine.onExec = withoutShell();
  await deploy(node, "acme-web", ["acme-web_db", "acme-files"]);
  await deploy(node, "acme-old", ["acme-old_db"]);
  await deploy(node, "wiki", ["wiki_db"]);
  await run(node, `backup offsite set ${target.url}`);
  await run(node, "backup offsite backup");
  await run(node, "remove --purge --yes acme-old");
  await run(node, "remove --purge --scope acme-* --yes");
  for (const volume of ["acme-web_db", "acme-files", "acme-old_db"]) {
    assert.match(
      await run(node, `backup offsite restore ${volume}`, { code: 1 }),
      /it has no offsite backup/,
    );
  }
  await run(node, "backup offsite restore wiki_db --as proof");
});

async function deploy(node: TestNode, name: string, volumes: string[]): Promise<void> {
  const mounts = volumes.map((source) => ({ type: "volume" as const, source, target: `/${source}` }));
  const health = { test: ["CMD", "true"] };
  const template = { imageRef: "web:1", memory: 64, health, constraints: ["node.name=n1"], mounts };
  const services = [{ name: "web", template }];
  await Array.fromAsync(clientOf(node, AppService).deploy({ application: { name, services } }));
  for (const volume of volumes) {
    await Deno.mkdir(`${node.dataDir}/volumes/${volume}/data`, { recursive: true });
    await Deno.writeTextFile(`${node.dataDir}/volumes/${volume}/data/text`, name);
  }
}

async function run(
  node: TestNode,
  line: string,
  { code: expected = 0, stdin = "", files = {} } = {},
): Promise<string> {
  const api = `127.0.0.1:${node.running.apiAddress.port}`;
  const { code, out, err } = await runCli([...line.split(" "), "--api", api], {
    files,
    stdin: new Blob([stdin]).stream(),
  });
  assert.equal(code, expected, out + err);
  return out || err;
}
