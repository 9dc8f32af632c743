import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { Mirrors } from "../../agent/storage/mirrors/mod.ts";
import { ClusterService, MountSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { CopyService, MirrorService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import { clientOf, NO_IMAGES, startNodes, untilRecordsAgree } from "./nodes.ts";
import { UnsyncedWriter } from "./unsynced_writer.ts";

Deno.test("copies without enough nodes or their package are refused, and change nothing", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes, mirrors = clientOf(node, MirrorService);
  const mounts = [{ type: "volume" as const, source: "pg", target: "/data" }];
  const spawn = (volumeCopies: number) =>
    node.call("cluster.services.api.ClusterService/Spawn", {
      imageRef: "db:1",
      memory: 64,
      mounts,
      volumeCopies,
    });
  const wanted = async () =>
    (await clientOf(node, VolumeService).list({})).volumes.map((each) => each.wantedCopies);
  await assert.rejects(
    mirrors.setDefault({ copies: 2 }),
    /requires 3 nodes, and the cluster has 1/,
  );
  await assert.rejects(spawn(2), /its node cannot store a copy: qemu-storage-daemon is missing/);
  assert.deepEqual(await wanted(), []);
  await spawn(0);
  await assert.rejects(mirrors.set({ name: "pg", copies: 2 }), /qemu-storage-daemon is missing/);
  await assert.rejects(
    mirrors.set({ name: "pg", sizeBytes: 1n << 30n }),
    /a plain directory has no size limit/,
  );
  assert.deepEqual(await wanted(), [0]);
});

Deno.test("a mirrored database outlasts a partition, a move and conversions", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  const downloaded = Promise.withResolvers<void>(), digests = new Map<string, string>();
  const full = new Set<string>();
  const { holder, mirror, voter } = await shop.start(undefined, (node) => ({
    images: {
      ...NO_IMAGES,
      blobs: { present: () => Promise.resolve([]), open: () => assert.fail() },
      async ensure(_ref, { digest }) {
        if (full.has(node)) throw new RuntimeError("exhausted", "the disk is full");
        if (digest) await downloaded.promise.then(() => digests.set(node, digest));
      },
      names: () => Promise.resolve(digests.has(node) ? [{ name: "db:1", digest: digests.get(node)! }] : []),
    },
  }));
  const mirrors = clientOf(voter, MirrorService);
  const rows = ["1 before", "2 on the mirror"], sizeBytes = 16n << 20n;

  const awaitCopies = async () =>
    (await clientOf(voter, AppService).awaitCopies({ application: "shop" })).problems.join();

  await step("a mirror that cannot get the image fails a deploy, and takes no volume", async () => {
    full.add(mirror.name);
    assert.match(await awaitCopies(), new RegExp(`^node "${mirror.name}" lacks image "db:1".*disk is full$`));
    const [{ nodeId: lostNodeId, workload: { id, sourceRequest } }] = holder.running.cluster.core.list();
    const start = mirror.running.placement.local.start(
      { ...sourceRequest!, health: undefined },
      { id, generation: 2, lostNodeId },
    );
    await assert.rejects(start, /the disk is full/);
    assert.ok(shop.runsOn(holder));
    full.clear();
  });

  await step("a deploy waits until the mirror has the image, and check warns until then", async () => {
    const check = async () => {
      const { findings: [{ status, text }] } = await clientOf(voter, LossService).check({
        application: "shop",
      });
      return `${status}: ${text}`;
    };
    const waited = awaitCopies().then((problems) => [problems, digests.has(mirror.name)]);
    digests.set(voter.name, holder.running.cluster.core.list()[0].workload.sourceRequest!.imageDigest);
    assert.match(
      await check(),
      /^warning: .* only if a download succeeds: no node with a mirror has its image/,
    );
    digests.delete(voter.name);
    downloaded.resolve();
    assert.deepEqual(await waited, ["", true]);
    assert.match(await check(), /^ok: .* db would restart automatically$/);
    assert.ok(!digests.has(voter.name));
  });

  await step("a mirror whose export has ended is not listed as in sync", async () => {
    const stateOfMirror = async () =>
      (await clientOf(voter, VolumeService).list({})).volumes[0].copies.find(({ node }) =>
        node === mirror.name
      )!
        .state;
    const blocks = shop.blocksOf(mirror);
    await blocks.abort((await blocks.active())[0]);
    assert.ok(await stateOfMirror() === "catching up" || (await blocks.active()).length > 0);
    await until("it has caught up", async () => await stateOfMirror() === "in sync");
    await shop.untilProtected();
  });

  const [register] = holder.running.volumeRecords.registers(VOLUME);
  await step("a former holder confirms no write, and returns as a mirror", async () => {
    await shop.commit(holder, rows[0]);
    const reconnect = shop.cutOff(holder);
    const outcome = shop.commit(holder, "never confirmed").then(() => "confirmed", () => "failed");
    await until("the database runs on the mirror", () => shop.runsOn(mirror));
    await shop.commit(mirror, rows[1]);
    await reconnect();
    assert.equal(await outcome, "failed");
    await until(
      "the old container is gone",
      () => shop.nodes.every(({ running }) => running.cluster.core.list().length === 1),
    );
    await shop.untilProtected();
    assert.deepEqual((await mirrors.compare({ name: VOLUME })).differingBlocks, { [holder.name]: 0 });
  });

  /** Asserts that `work` brings all that the database writes on a node to the first holder. */
  const keepsUnsynced = async (work: () => Promise<unknown>, { from = holder, image = "db:1" } = {}) => {
    const log = `volumes/${VOLUME}/data/log`;
    using writer = await UnsyncedWriter.start(from.engine, { image, path: `${from.dataDir}/${log}` });
    await work();
    writer.assertKeptAt(`${holder.dataDir}/${log}`);
    Deno.removeSync(`${holder.dataDir}/${log}`);
  };

  await step("a move back switches to its copy", async () => {
    const [{ workload: { id } }] = mirror.running.cluster.core.list();
    const move = () => clientOf(mirror, ClusterAdminService).move({ id, to: holder.name, minUptimeMs: 0 });
    await keepsUnsynced(() => Array.fromAsync(move()), { from: mirror });
    assert.deepEqual(shop.rows(holder), rows);
  });

  await step("a call from an earlier epoch creates no copy", async () => {
    await untilRecordsAgree(shop.nodes);
    const copies = holder.running.network.client(CopyService, voter.identity.nodeId);
    await assert.rejects(copies.create({ id: "0".repeat(16), register }), /has removed this mirror/);
  });

  await step("a deploy warns of copies that volume set has overridden, and its advice works", async () => {
    await untilRecordsAgree(shop.nodes);
    await keepsUnsynced(() => mirrors.set({ name: VOLUME, copies: 1 }));
    await untilRecordsAgree(shop.nodes);
    for (const image of ["db:1", "db:2"]) {
      assert.match(
        (await shop.deploy(image)).join(),
        /NOT mirrored.* "hypercore volume set shop_pg --copies 2"$/,
      );
      assert.deepEqual([shop.inSync(holder), shop.rows(holder)], [[], rows]);
    }
    await keepsUnsynced(() => mirrors.set({ name: VOLUME, copies: 2, sizeBytes }), { image: "db:2" });
    await shop.untilProtected();
    assert.deepEqual([await shop.deploy("db:2"), shop.rows(holder)], [[], rows]);
  });

  const workloads = clientOf(voter, ClusterService);
  const mounts = [{ type: "volume" as const, source: "notes", target: "/data", sizeBytes }];
  const spawn = () =>
    workloads.spawn({ imageRef: "db:1", memory: 64, node: voter.name, mounts, volumeCopies: 2 });

  await step("a mirrored workload has a lease even if it is bound to its node", async () => {
    const { id, warnings } = await spawn();
    const isLeased = (name: string) => voter.running.volumeRecords.registers(name)[0].leaseMs > 0;
    assert.deepEqual(warnings, []);
    await until("both volumes have a lease", () => isLeased(VOLUME) && isLeased("notes"));
    await workloads.stop({ id });
  });

  await step("a spawn warns of overridden copies too", async () => {
    await mirrors.set({ name: "notes", copies: 1 });
    assert.match((await spawn()).warnings.join(), /volume notes is NOT mirrored/);
  });

  await step("a failover takes no volume without mirrors, and creates no empty one", async () => {
    const { takeovers } = holder.running.features.find((feature) => "takeovers" in feature) as Mirrors;
    const failOver = (source: string) =>
      takeovers.failOver({ mounts: [create(MountSchema, { type: "volume", source })] });
    await untilRecordsAgree(shop.nodes);
    await assert.rejects(failOver("notes"), /"notes": it has no mirror$/);
    await assert.rejects(failOver("gone"), /"gone": it was removed or discarded$/);
    await until("the lease has ended", () => voter.running.volumeRecords.registers("notes")[0].leaseMs === 0);
  });

  await step("the copies of volume set outlast a workload that had asked for one", async () => {
    const mounts = [{ type: "volume" as const, source: "single", target: "/data" }];
    const request = { imageRef: "db:1", memory: 64, node: voter.name, mounts, volumeCopies: 1 };
    const { id } = await workloads.spawn(request);
    await mirrors.set({ name: "single", copies: 2 });
    await workloads.stop({ id });
    await workloads.spawn(request);
    assert.equal(voter.running.volumeRecords.registers("single")[0].mirroring?.defaultsFor, 2);
  });

  await step("a volume grows by itself until it is given a size", async () => {
    const listed = async () =>
      (await clientOf(voter, VolumeService).list({})).volumes.find(({ name }) => name === "single")!;
    assert.ok((await listed()).grows);
    await mirrors.set({ name: "single", sizeBytes });
    const { grows, capacityBytes } = await listed();
    assert.deepEqual([grows, capacityBytes], [false, sizeBytes]);
  });
});

Deno.test("a database that a shutdown has not handed over fails over with all its files", async () => {
  await using shop = new MirroredShop();
  const { holder, mirror } = await shop.start();
  const mirrors = holder.running.features.find((feature) => "takeovers" in feature) as Mirrors;
  await holder.running.endWorkloads();
  Deno.writeTextFileSync(`${holder.dataDir}/volumes/${VOLUME}/data/unsynced`, "unsynced");
  await mirrors.shutDown();
  await holder.running[Symbol.asyncDispose]();
  await until("the mirror takes over", () => shop.runsOn(mirror));
  assert.deepEqual(shop.rows(mirror), ["unsynced"]);
});

Deno.test("a mirror that cannot run a database leaves its volume to the node where it runs", async () => {
  await using shop = new MirroredShop();
  let isBroken = false, hasRefused = false;
  const runtimeCheck = {
    hasResult: true,
    get failure() {
      hasRefused = isBroken;
      return isBroken ? "runc is out of order" : undefined;
    },
  };
  const { holder, mirror } = await shop.start(undefined, () => ({ runtimeCheck }));
  const { features, cluster, volumeRecords } = mirror.running;
  const { takeovers } = features.find((feature) => "takeovers" in feature) as Mirrors;
  isBroken = true;
  takeovers.relieveOf(holder.identity.nodeId, cluster.core.list()[0].workload.sourceRequest!);
  await until("the mirror's node refuses the database", () => hasRefused);
  assert.equal(volumeRecords.registers(VOLUME)[0].holderName, holder.name);
  await shop.commit(holder, "row");
});
