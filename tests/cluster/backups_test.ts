import assert from "node:assert/strict";
import { RepositoryService } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { SuccessorService } from "../../proto/gen/hypercore/v1/removal_pb.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { clientOf, startNodes, type TestNode, untilRecordsAgree, withoutRecordGossip } from "./nodes.ts";

const SPAWN = "cluster.services.api.ClusterService/Spawn";
const STOP = "cluster.services.api.ClusterService/Stop";
const BACKUPS = "hypercore.v1.BackupService";
const VOLUMES = "hypercore.v1.VolumeService";

/** Starts a workload with a volume on a node, whose containers write no files, and creates the data of the volume. */
async function spawnWithData(node: TestNode, volume: string, fields: Record<string, unknown> = {}) {
  const mounts = [{ type: "volume", source: volume, target: "/data" }];
  const { id } = await node.call(SPAWN, { imageRef: "db:1", node: node.name, mounts, ...fields });
  const data = `${node.dataDir}/volumes/${volume}/data`;
  await Deno.mkdir(data, { recursive: true });
  return { id, data };
}

async function backupsOf(via: TestNode, name: string): Promise<{ nodes: string[] }[]> {
  const { volumes = [] } = await via.call(`${VOLUMES}/List`, { name });
  return (volumes as { backups?: { nodes: string[] }[] }[]).at(0)?.backups ?? [];
}

Deno.test("a new volume is backed up through a node that has not heard of it", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  using _late = withoutRecordGossip(n2);
  await spawnWithData(n1, "pg");
  assert.deepEqual(n2.running.volumeRecords.holders("pg"), []);
  assert.deepEqual((await n2.call(`${BACKUPS}/Create`, { volume: "pg" })).nodes, ["n2"]);
  await assert.rejects(n2.call(`${BACKUPS}/Create`, { volume: "typo" }), /no node has it/);
});

Deno.test("a volume is backed up to other nodes and restored on any, without changing the original", async () => {
  await using cluster = await startNodes(["n1", "n2", "n3"]);
  const [n1, n2, n3] = cluster.nodes;
  const backup = { everySeconds: 3600, stores: 2, keep: 2 };
  const { id, data } = await spawnWithData(n1, "pg", { backup });
  const write = (text: string) => Deno.writeTextFile(`${data}/table`, text);
  const create = async () => {
    const { atMs, nodes } = await n3.call(`${BACKUPS}/Create`, { volume: "pg" });
    assert.deepEqual((nodes as string[]).toSorted(), ["n2", "n3"]);
    await untilRecordsAgree(cluster.nodes);
    return atMs;
  };
  const restore = (via: TestNode, fields: Record<string, unknown>) => {
    return via.call(`${BACKUPS}/Restore`, { volume: "pg", ...fields });
  };
  const textOf = ({ dataDir }: TestNode, volume: unknown) => {
    return Deno.readTextFile(`${dataDir}/volumes/${volume}/data/table`);
  };
  await write("one");
  const first = await create();
  await write("two");
  await create();
  assert.equal((await backupsOf(n2, "pg")).length, 2);
  const { states } = await n2.call("cluster.services.api.ClusterService/List", {});
  assert.match(JSON.stringify(states), /"backupAtMs":"[0-9]{13}"/);
  assert.equal(n1.engine.paused.size, 0);

  const latest = await restore(n3, {});
  assert.match(String(latest.volume), /^pg-[0-9]{8}-[0-9]{6}$/);
  assert.equal(await textOf(n3, latest.volume), "two");
  const older = await restore(n3, { atMs: first, newName: "old", node: "n2" });
  assert.deepEqual([older.volume, older.node], ["old", "n2"]);
  assert.equal(await textOf(n2, "old"), "one");
  await until("n1 knows the new volume", async () => (await backupsOf(n1, "old"), true));
  await assert.rejects(restore(n3, { newName: "pg" }), /volume "pg": it exists already, on "n1"/);
  await assert.rejects(restore(n3, { newName: "../x" }), /\.\.\/x/);
  await assert.rejects(restore(n3, { atMs: "1" }), /all its backups are newer/);
  assert.equal(await textOf(n1, "pg"), "two");

  await write("three");
  await create();
  const kept = await backupsOf(n1, "pg");
  assert.deepEqual(kept.map(({ nodes }) => nodes), [["n2", "n3"], ["n2", "n3"]]);
  await assert.rejects(restore(n3, { atMs: first }), /all its backups are newer/);

  await n1.call(STOP, { id });
  await n1.call(`${VOLUMES}/Remove`, { name: "pg" });
  await until("n3 knows that", () => n3.running.volumeRecords.holders("pg").length === 0);
  // A new volume with the name does not get the backups.
  const other = await spawnWithData(n2, "pg");
  await until(
    "n3 knows the new volume",
    () => n3.running.volumeRecords.holders("pg").length,
  );
  const refusal = await restore(n3, {}).then(() => "", String);
  const [, removedId] = /it has no backups; for those of a removed volume .* give its id (\w+)$/.exec(
    refusal,
  )!;
  assert.equal(
    await textOf(n3, (await restore(n3, { volume: removedId, newName: "by-id" })).volume),
    "three",
  );
  await n2.call(STOP, { id: other.id });
  await n2.call(`${VOLUMES}/Remove`, { name: "pg" });
  await until("n3 knows that", () => n3.running.volumeRecords.holders("pg").length === 0);
  assert.equal((await restore(n3, {})).volume, "pg");
  assert.equal(await textOf(n3, "pg"), "three");
  const restoredAt = async () => {
    const { volumes } = await n1.call(`${VOLUMES}/List`, { name: "pg" });
    return (volumes as { id: string; restoredAtMs?: string }[]).find(({ id }) => id === removedId)!
      .restoredAtMs;
  };
  assert.match(await restoredAt() ?? "", /^[0-9]{13}$/);
  const user = await spawnWithData(n3, "pg");
  const notices = async () => {
    const { workload } = await n3.call("hypercore.v1.WorkloadService/Inspect", { id: user.id });
    const listed = n1.running.cluster.core.list().map((copy) => copy.workload.notice);
    return [(workload as { notice?: string }).notice ?? "", ...listed];
  };
  await until("inspect and list announce it", async () => {
    return (await notices()).filter((text) => text.startsWith('volume "pg" is restored as of')).length === 2;
  });
  await n3.call(`${VOLUMES}/Acknowledge`, { name: "pg" });
  assert.equal(await restoredAt(), undefined);
  await until("the notice ends", async () => (await notices()).join("") === "");
  await n3.call(STOP, { id: user.id });
  // n3 has the volume and its backups now; the next one moves them to another node, and keeps all of them.
  await n3.call(`${BACKUPS}/Create`, { volume: "pg" });
  const moved = await backupsOf(n3, "pg");
  assert.deepEqual([moved.length, moved.at(-1)?.nodes], [3, ["n1", "n2"]]);
  await untilRecordsAgree(cluster.nodes);
  await n2.call(`${BACKUPS}/RemoveAll`, { volume: "pg" });
  await untilRecordsAgree(cluster.nodes);
  assert.deepEqual(await backupsOf(n1, "pg"), []);
  await assert.rejects(restore(n3, {}), /it has no backups/);
});

Deno.test("a volume that moves to the node with its backups is backed up to another one", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  const { id } = await spawnWithData(n1, "pg", { backup: { everySeconds: 86_400 } });
  assert.deepEqual((await n1.call(`${BACKUPS}/Create`, { volume: "pg" })).nodes, ["n2"]);
  await Array.fromAsync(clientOf(n1, ClusterAdminService).move({ id: `${id}`, minUptimeMs: 0 }));
  assert((await backupsOf(n2, "pg"))[0].nodes.includes("n1"), "n1 has the backup when the move ends");
  await until("both backups are only on n1", async () => {
    return (await backupsOf(n1, "pg")).map(({ nodes }) => nodes.join("+")).join() === "n1,n1";
  });

  // Without periodic backups, and by a restore.
  await n2.call(STOP, { id });
  await n2.call(`${VOLUMES}/Remove`, { name: "pg" });
  await until("n1 knows that", () => n1.running.volumeRecords.holders("pg").length === 0);
  await n1.call(`${BACKUPS}/Restore`, { volume: "pg", node: "n1" });
  await until("n2 has the backups", async () => (await backupsOf(n1, "pg"))[1].nodes.includes("n2"));
});

Deno.test("a backup that only a leaving node has can be restored afterwards", async () => {
  await using cluster = await startNodes(["n1", "n2", "n3"]);
  const [n1, n2, n3] = cluster.nodes;
  const { data } = await spawnWithData(n1, "pg", { backup: { everySeconds: 86_400, stores: 2 } });
  for (const text of ["older", "newer"]) {
    await Deno.writeTextFile(`${data}/table`, text);
    await n1.call(`${BACKUPS}/Create`, { volume: "pg" });
  }
  const storeOn = ({ identity }: TestNode) => n1.running.network.client(RepositoryService, identity.nodeId);
  const { catalogs: [{ repository, backups: [older, newer] }] } = await storeOn(n2).listCatalogs({});
  await storeOn(n2).changeCatalog({ repository, removed: [newer.snapshot] });
  await storeOn(n3).changeCatalog({ repository, removed: [older.snapshot] });

  const [{ id: volumeId }] = n1.running.volumeRecords.registers("pg");
  await n2.running.network.client(SuccessorService, n1.identity.nodeId).moveBackups({ volumeId });
  assert.deepEqual((await backupsOf(n1, "pg")).map(({ nodes }) => nodes), [["n1"], ["n3"]]);
  await n1.call(`${BACKUPS}/Restore`, { volume: "pg", atMs: `${older.atMs}`, newName: "old", node: "n1" });
  assert.equal(await Deno.readTextFile(`${n1.dataDir}/volumes/old/data/table`), "older");
});

Deno.test("a node that returns with a volume that was given up stops its workload and sets it aside", async () => {
  await using stack = new AsyncDisposableStack();
  const dataDir = await Deno.makeTempDir({ prefix: "hc-given-up-" });
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  const engine = new MemoryEngine();
  const machine = { config: { dataDir }, parts: { identity: memoryIdentity(), engine } };
  const { nodes: [n1, n2, n3] } = stack.use(
    await startNodes(["n1", "n2", "n3"], (name) => name === "n3" ? machine : {}),
  );
  const { host, port } = n1.running.cluster.membership.self.address;
  const cluster = { joins: [`${host}:${port}`] };
  const listed = async () => {
    const { volumes } = await n2.call(`${VOLUMES}/List`, {});
    return (volumes as { name: string; node: string }[]).map(({ name, node }) => `${name} ${node}`).join();
  };
  const { data } = await spawnWithData({ ...n3, dataDir }, "pg");
  await Deno.writeTextFile(`${data}/table`, "old");
  await n3.call(`${BACKUPS}/Create`, { volume: "pg" });
  await until("n1 knows the backup", async () => (await backupsOf(n1, "pg")).length === 1);
  await Deno.writeTextFile(`${data}/table`, "newer");
  await n3[Symbol.asyncDispose]();
  {
    // A machine with the same name is not the holder.
    await using _reinstalled = await startNodes(["n3"], () => ({ cluster }));
    await until("n1 knows the new n3", () => {
      const live = n1.running.cluster.core.nodes().filter(({ life }) => life === "live");
      return live.length === 3 && live.every(({ id }) => id !== n3.identity.nodeId);
    });
    await assert.rejects(n1.call(`${VOLUMES}/Remove`, { name: "pg", lost: true }), /hypercore node lost n3/);
    await until(
      "no node reaches the old n3",
      () => n2.running.cluster.core.unreachable([n3.identity.nodeId]).length,
    );
    await Array.fromAsync(clientOf(n1, LossService).declareLost({ nodes: ["n3"] }));
  }

  stack.use(await startNodes(["n3"], () => ({ ...machine, cluster })));
  const [, kept] = await until("it is set aside", async () => /^pg n1,(pg-[0-9-]+) n3$/.exec(await listed()));
  assert.deepEqual(await engine.list(), []);
  assert.equal(await Deno.readTextFile(`${dataDir}/volumes/${kept}/data/table`), "newer");
  assert.equal(await Deno.readTextFile(`${n1.dataDir}/volumes/pg/data/table`), "old");
});
