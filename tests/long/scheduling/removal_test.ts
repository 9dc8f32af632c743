import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { refuseRemoved } from "../../../agent/cluster/members/removal_mark.ts";
import { ImageRecords } from "../../../agent/storage/images/image_records.ts";
import type { Images } from "../../../agent/storage/images/images.ts";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { BackupService } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { RemovalService, SuccessorService } from "../../../proto/gen/hypercore/v1/removal_pb.ts";
import { until } from "../../support/until.ts";
import { MirroredShop, VOLUME } from "../../cluster/mirrored_shop.ts";
import { clientOf, NO_IMAGES, startNodes, type TestNode, untilRecordsAgree } from "../../cluster/nodes.ts";

const HOUR_MS = 3_600_000;

async function remove(via: TestNode, node: string): Promise<void> {
  const steps = await Array.fromAsync(clientOf(via, RemovalService).removeNode({ node }), ({ text }) => text);
  assert.equal(steps.at(-1), `removed ${node}`);
}

function untilMembers(nodes: readonly TestNode[]): Promise<unknown> {
  const views = () =>
    nodes.map(({ name, running: { cluster: { membership, core } } }) => (
      { name, listed: membership.participants().size, counted: core.headcount.known }
    ));
  return until(
    () => `only these nodes are listed and counted: ${JSON.stringify(views())}`,
    () => views().every(({ listed, counted }) => listed === nodes.length && counted === nodes.length),
  );
}

function table({ dataDir }: TestNode, volume: string): string {
  return `${dataDir}/volumes/${volume}/data/table`;
}

Deno.test("node remove replaces all three nodes in turn, and nothing is lost", async (t) => {
  let nowMs = Math.ceil(Date.now() / HOUR_MS) * HOUR_MS;
  const stopped = new Set<string>();
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start(
    {},
    (name) => ({ scheduleClock: () => nowMs, stop: () => void stopped.add(name) }),
  );
  const primaryOf = (volume: string) =>
    shop.nodes.find(({ identity, running }) =>
      running.volumeRecords.holders(volume)[0].nodeId === identity.nodeId
    )!;
  const retire = async (node: TestNode, via: TestNode) => {
    await remove(via, node.name);
    await until("its agent stops", () => stopped.delete(node.name));
    assert.deepEqual([await node.engine.list(), await shop.blocksOf(node).active()], [[], []]);
    assert.throws(() => refuseRemoved(node.dataDir), /this node was removed/);
    await node.running[Symbol.asyncDispose]();
    shop.nodes = shop.nodes.filter((other) => other !== node);
    await untilMembers(shop.nodes);
  };
  let fewestInSync = 2;
  const watch = (node: TestNode) => {
    node.running.volumeRecords.listen(() => fewestInSync = Math.min(fewestInSync, shop.inSync(node).length));
    return node;
  };
  shop.nodes.forEach(watch);
  await shop.commit(holder, "row");
  const mounts = [{ type: "volume", source: "files", target: "/data" }];
  const { id } = await holder.call("cluster.services.api.ClusterService/Spawn", {
    imageRef: "db:1",
    memory: 64,
    node: holder.name,
    mounts,
  });
  await Deno.mkdir(`${holder.dataDir}/volumes/files/data`, { recursive: true });
  await Deno.writeTextFile(table(holder, "files"), "saved");
  await clientOf(holder, BackupService).create({ volume: "files" });
  await Deno.writeTextFile(table(holder, "files"), "latest");
  await holder.call("cluster.services.api.ClusterService/Stop", { id });
  await holder.call("hypercore.v1.ScheduleService/Create", {
    cron: "0 * * * *",
    request: { imageRef: "job:1", memory: 64, name: "report" },
  });

  await t.step("it refuses to end the failover of a volume, and changes nothing", async () => {
    await assert.rejects(remove(holder, voter.name), /shop_pg could no longer fail over.*add a node/);
    assert.equal(voter.running.placement.local.isCordoned, false);
  });

  await t.step("no member ends the membership of a node that still has data", async () => {
    for (const { running: { network } } of [holder, mirror]) {
      await assert.rejects(
        network.client(SuccessorService, voter.identity.nodeId).endMembership({}),
        /still has data of volume .*shop_pg/,
      );
    }
  });

  await t.step("uncordon ends a removal, and a second run completes it", async () => {
    watch(await shop.join("n4"));
    await assert.rejects(async () => {
      for await (const _ of clientOf(voter, RemovalService).removeNode({ node: holder.name })) {
        await clientOf(voter, ClusterAdminService).cordon({ node: holder.name, cordoned: false });
      }
    }, /it was uncordoned meanwhile/);
    await retire(holder, voter);
  });

  await t.step("a node with a stopped database removes itself, and a name is used again", async () => {
    watch(await shop.join(holder.name));
    await Array.fromAsync(clientOf(voter, AppService).stop({ application: "shop" }));
    assert.equal(primaryOf(VOLUME).name, mirror.name);
    await retire(mirror, mirror);
    assert.ok(!shop.nodes.some((node) => shop.runsOn(node)));
    await Array.fromAsync(clientOf(voter, AppService).start({ application: "shop" }));
  });

  await t.step("the new nodes have all data, backups and votes, and run the schedule", async () => {
    const last = watch(await shop.join("n5"));
    await retire(voter, last);
    await shop.untilProtected();
    assert.deepEqual([shop.rows(primaryOf(VOLUME)), fewestInSync], [["row"], 2]);
    assert.equal(await Deno.readTextFile(table(primaryOf("files"), "files")), "latest");
    const registers = last.running.volumeRecords.registers();
    assert.deepEqual(registers.map(({ name }) => name).sort(), ["files", VOLUME]);
    for (const { voters } of registers) {
      assert.deepEqual(
        new Set(voters.map(({ nodeId }) => nodeId)),
        new Set(shop.nodes.map(({ identity }) => identity.nodeId)),
      );
    }
    const { findings } = await clientOf(last, LossService).check({});
    assert.deepEqual(
      findings.filter(({ topic }) => ["unreachable", "suspended", "majority", "volume"].includes(topic)),
      [],
    );
    // On a busy machine, the members can be too slow to confirm that the name is free.
    const restore = () =>
      clientOf(last, BackupService).restore({ volume: "files", newName: "earlier" })
        .catch((error) => assert.match(String(error), /only 1 of 3 members respond/));
    await until("the backup is restored", restore);
    assert.equal(await Deno.readTextFile(table(last, "earlier")), "saved");
    await untilRecordsAgree(shop.nodes);
    nowMs += HOUR_MS;
    await Promise.all(shop.nodes.map(({ running }) => running.scheduler.check()));
    await until(
      "the schedule runs",
      () => last.running.cluster.core.list().some(({ workload }) => workload.sourceRequest?.job),
    );
    await remove(last, voter.name);
  });
});

Deno.test("node remove works without enrolment, but not on the last node", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  await remove(n2, "n1");
  await n1.running[Symbol.asyncDispose]();
  await untilMembers([n2]);
  await assert.rejects(remove(n2, "n2"), /n2 is the only node/);
});

Deno.test("node remove leaves no workload or image behind that arrives while it moves data", async () => {
  const loaded: { name: string; digest: string }[] = [], kept = new Set<string>();
  let meanwhile: (() => Promise<unknown>) | undefined;
  const ensure = async (name: string) => {
    if (!loaded.some((each) => each.name === name)) return;
    kept.add(name);
    const work = meanwhile;
    meanwhile = undefined;
    await work?.();
  };
  const images: Images = { ...NO_IMAGES, names: () => Promise.resolve(loaded), ensure };
  await using cluster = await startNodes(["n1", "n2"], () => ({ parts: { images } }));
  const [n1, n2] = cluster.nodes, { records, placement: { local } } = n1.running;
  const load = (name: string) => {
    const image = { name, digest: `sha256:${String(loaded.length).repeat(64)}` };
    loaded.push(image);
    return new ImageRecords(records).put({ ...image, nodeId: n1.identity.nodeId, nodeName: "n1" });
  };
  await load("early:1");
  const id = crypto.randomUUID(), request = create(VmSpawnRequestSchema, { imageRef: "web:1", memory: 64 });
  meanwhile = () => local.start(request, { id, isReturning: true });
  await assert.rejects(remove(n2, "n1"), /has started on it meanwhile/);
  await n1.call("cluster.services.api.ClusterService/Stop", { id });
  meanwhile = () => load("late:1");
  await remove(n2, "n1");
  assert.deepEqual([...kept], ["early:1", "late:1"]);
});
