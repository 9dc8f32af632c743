import assert from "node:assert/strict";
import { copiesOf } from "../../../agent/storage/volumes/core/mirroring.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { MIN_COPY_BYTES } from "../../../runtime/mirror/contract.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { until } from "../../support/until.ts";
import { MirroredShop } from "../../cluster/mirrored_shop.ts";
import { clientOf, NO_IMAGES, startNodes, type TestNode, untilRecordsAgree } from "../../cluster/nodes.ts";

Deno.test("replicas are spread evenly over the nodes, whoever starts them", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3", "n4"]);
  const { nodes } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const apps = clientOf(nodes[0], AppService);
  const deploy = (imageRef: string, replicas: number) => {
    const template = { imageRef, memory: 16, milliCpus: 10, health: { test: ["CMD", "true"] } };
    const services = [{ name: "web", replicas, template }];
    return Array.fromAsync(apps.deploy({ application: { name: "shop", services } }));
  };
  const scale = (web: number) => Array.fromAsync(apps.scale({ application: "shop", replicas: { web } }));
  /** Returns the number of containers with an image on each node. */
  const counts = (image: string) =>
    Promise.all(
      nodes.map(async ({ engine }) => (await engine.list()).filter((each) => each.image === image).length),
    );

  await t.step("when they are deployed, scaled and updated", async () => {
    await deploy("web:1", 4);
    assert.deepEqual(await counts("web:1"), [1, 1, 1, 1]);
    await scale(12);
    assert.deepEqual(await counts("web:1"), [3, 3, 3, 3]);
    await deploy("web:2", 16);
    assert.deepEqual(await counts("web:2"), [4, 4, 4, 4]);
    await scale(12);
    await until("the others have stopped", async () => {
      const all = [...await counts("web:1"), ...await counts("web:2")];
      return all.reduce((sum, count) => sum + count) === 12;
    });
    assert.deepEqual(await counts("web:2"), [3, 3, 3, 3]);
  });

  await t.step("when different nodes place them at the same time", async () => {
    const ids = (await nodes[3].engine.list()).map(({ id }) => id);
    // Each node places a replica without seeing any other, as if all states were late.
    for (const { running } of nodes) running.cluster.core.replicas = () => [];
    await Promise.all(
      ids.map((id, i) => Array.fromAsync(clientOf(nodes[i], ClusterAdminService).move({ id }))),
    );
    assert.deepEqual(await counts("web:2"), [4, 4, 4, 0]);
  });
});

Deno.test("services that start together are spread, although one node has their images", async (t) => {
  const names = Array.from({ length: 12 }, (_, at) => String.fromCharCode(97 + at));
  const loaded = [...names, "db"].map((name) => ({ name: `${name}:1`, digest: "" }));
  await using shop = new MirroredShop();
  await shop.start(
    {},
    (name) => name === "n1" ? { images: { ...NO_IMAGES, names: () => Promise.resolve(loaded) } } : {},
  );
  const { nodes } = shop;
  const deploy = (name: string, services: string[], node = nodes[0]) => {
    const all = services.map((name) => ({ name, template: { imageRef: `${name}:1`, memory: 16 } }));
    return Array.fromAsync(clientOf(node, AppService).deploy({ application: { name, services: all } }));
  };
  const countsOn = (some: TestNode[]) =>
    Promise.all(some.map(async ({ engine }) => (await engine.list()).length));
  /** Checks the number of containers, and that no node has over two more than its share. */
  const assertEven = async (total: number) => {
    const counts = await countsOn(nodes);
    assert.equal(counts.reduce((sum, count) => sum + count), total);
    assert.ok(Math.max(...counts) <= total / 3 + 2, `${counts}`);
  };

  await t.step("twelve mirrored databases, and their mirrors", async () => {
    // Four at a time, because all nodes share one thread.
    for (let at = 1; at < names.length; at += 4) {
      await Promise.all(names.slice(at, at + 4).map((name) => shop.deploy("db:1", name)));
    }
    await assertEven(12);
    const registers = () => nodes[0].running.volumeRecords.registers();
    await until(
      "all have a mirror",
      () => registers().filter((each) => copiesOf(each).length === 2).length === 12,
    );
    for (const [primary, held] of Map.groupBy(registers(), ({ holder }) => holder)) {
      const mirrors = held.flatMap(copiesOf).filter(({ nodeId }) => nodeId !== primary);
      const onFirst = mirrors.filter(({ nodeId }) => nodeId === mirrors[0].nodeId).length;
      assert.ok(Math.abs(2 * onFirst - mirrors.length) <= 1, `${onFirst} of ${mirrors.length} on one node`);
    }
  });

  await t.step("twelve services of one application", async () => {
    await deploy("many", names);
    await assertEven(24);
  });

  await t.step("nine applications, which different nodes place", async () => {
    await Promise.all(names.slice(0, 9).map((name, at) => deploy(`app-${name}`, [name], nodes[at % 3])));
    await assertEven(33);
  });

  await t.step("but the volumes of a group have their mirrors on one node from the start", async () => {
    const apps = clientOf(nodes[0], AppService), used = new Set<string>();
    const stops = nodes.map(({ running }) =>
      running.volumeRecords.listen((value) => {
        if (value.name.startsWith("site_")) copiesOf(value).forEach(({ nodeId }) => used.add(nodeId));
      })
    );
    const services = ["cb", "ab"].map((name) => {
      const mounts = [...name].map((each) => ({
        type: "volume" as const,
        source: `site_${each}`,
        target: `/${each}`,
        sizeBytes: BigInt(MIN_COPY_BYTES),
      }));
      return {
        name,
        template: { imageRef: "db:1", memory: 16, mounts, volumeCopies: 2, volumeMinCopies: 1 },
      };
    });
    await Array.fromAsync(apps.deploy({ application: { name: "site", services } }));
    for (const stop of stops) stop();
    assert.equal(used.size, 2);
    await Array.fromAsync(apps.remove({ application: "site" }));
  });

  await t.step("the workloads of a failed node", async () => {
    await untilRecordsAgree(nodes);
    const survivors = nodes.slice(0, 2);
    const lost = (await nodes[2].engine.list()).filter(({ image }) => image !== "db:1").map(({ id }) => id);
    shop.fail(nodes[2]);
    await until("they run elsewhere", async () => {
      const all = await Promise.all(survivors.map(({ engine }) => engine.list()));
      return all.flat().filter(({ id }) => lost.includes(id)).length === lost.length;
    });
    // The databases follow their mirrors, at their own pace.
    const [first, second] = await countsOn(survivors);
    assert.ok(Math.abs(first - second) <= 4, `${first} and ${second}`);
  });
});
