import assert from "node:assert/strict";
import { SMALL_DATA } from "../../agent/storage/mirrors/settings.ts";
import { copiesOf, hasImage, minCopiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { CopyService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import { clientOf, untilRecordsAgree } from "./nodes.ts";

Deno.test("a volume with snapshots is a disk image that needs no other node", async ({ step }) => {
  await using shop = new MirroredShop();
  const { holder: first, voter: second } = await shop.start();
  let primary = first;
  const cli = async (line: string) => {
    const env = { HYPERCORE_API: `127.0.0.1:${primary.running.apiAddress.port}` };
    const { code, out, err } = await runCli(line.split(" "), { env });
    assert(code === 0 || line === "check --all", out + err);
    await untilRecordsAgree(shop.nodes);
    return out;
  };
  const register = () => primary.running.volumeRecords.registers(VOLUME)[0];
  const workload = () => primary.running.cluster.core.list().find(({ isSelf }) => isSelf)!.workload;
  const untilAlone = () =>
    until(
      "one copy is left",
      () => copiesOf(register()).length === 1 && !workload().mirrored && register().leaseMs === 0,
    );
  await shop.commit(primary, "row");

  await step("a deploy converts a large volume before it replaces the replica", async () => {
    const file = `${primary.dataDir}/compose.yaml`, data = `${primary.dataDir}/volumes/blog_pg/data`;
    const db = {
      image: "db:1",
      volumes: ["pg:/data"],
      healthcheck: { test: ["CMD", "true"], start_interval: "1s" },
      deploy: { placement: { constraints: [`node.hostname == ${primary.name}`] } },
    };
    const up = (settings: object) => {
      Deno.writeTextFileSync(
        file,
        JSON.stringify({ name: "blog", services: { db }, volumes: { pg: { "x-hypercore": settings } } }),
      );
      return cli(`up --yes -f ${file}`);
    };
    const ids = () => primary.running.cluster.core.replicas("blog").map(({ workload }) => workload.id);
    await up({});
    Deno.mkdirSync(data);
    for (let name = 0; name < SMALL_DATA.inodes; name++) Deno.writeTextFileSync(`${data}/${name}`, "");
    const before = ids(), seen: string[][] = [];
    const stop = primary.running.volumeRecords.listen((value) =>
      minCopiesOf(value) === 2 && seen.push(ids())
    );
    await up({ copies: 2, min_copies: 2 }).finally(stop);
    assert.deepEqual(seen[0], before);
    await up({ copies: 1 });
    assert.match(await cli("volume list"), /blog_pg \(a disk image.*\): has snapshots/);
    await up({ snapshots: true });
    await assert.rejects(cli("volume set blog_pg --no-snapshots"), /its workload asks for them/);
    await cli("down --volumes blog");
  });

  await step("nothing calls it mirrored", async () => {
    await cli(`volume set ${VOLUME} --copies 1 --snapshots`);
    await untilAlone();
    assert.match(await cli("volume list"), /shop_pg \(a disk image of 16.*\): has snapshots/);
    for (const line of ["volume list", "apps shop", "check --all"]) {
      assert.doesNotMatch(await cli(line), /in sync|1 copies/);
    }
  });

  await step("the destination of a move need not confirm writes while it runs", async () => {
    await second.running.network.client(CopyService, primary.identity.nodeId).prepare({ names: [VOLUME] });
    assert.deepEqual([copiesOf(register()).length, shop.inSync(primary)], [2, [primary.name]]);
  });

  await step("it moves, and leaves no copy behind", async () => {
    await cli(`move ${workload().id} --to ${second.name} --min-uptime 1s`);
    primary = second;
    await untilAlone();
    assert.deepEqual(shop.rows(primary), ["row"]);
  });

  await step("it is mounted again without a majority", async () => {
    const heal = shop.cutOff(primary), { generation } = workload();
    await shop.blocksOf(primary).abort(register().copyId);
    await until("it runs again", () => workload().generation > generation && shop.runsOn(primary));
    await shop.commit(primary, "alone");
    await heal();
    await until(
      "all are back",
      () =>
        shop.nodes.every(({ running }) => running.cluster.core.nodes().every(({ life }) => life === "live")),
    );
  });

  await step("it gets a mirror and a lease without a restart", async () => {
    const { generation } = workload();
    await cli(`volume set ${VOLUME} --copies 2`);
    await shop.untilProtected();
    await until("it is leased", () => register().leaseMs > 0);
    assert.equal(workload().generation, generation);
  });

  await step("it becomes a plain folder again", async () => {
    await cli(`volume set ${VOLUME} --copies 1 --no-snapshots`);
    assert.deepEqual([hasImage(register()), shop.rows(primary)], [false, ["alone", "row"]]);
  });

  await step("a backup converts a plain folder, unless its owner has turned snapshots off", async () => {
    const { mirrored } = primary.running;
    assert.deepEqual([await mirrored.addSnapshots(VOLUME), hasImage(register())], [false, false]);

    const mounts = [{ type: "volume" as const, source: "big", target: "/data" }];
    const request = { imageRef: "db:1", mounts, constraints: [`node.name=${primary.name}`] };
    await clientOf(primary, ClusterService).spawn(request);
    Deno.mkdirSync(`${primary.dataDir}/volumes/big/data`, { recursive: true });
    assert(await mirrored.addSnapshots("big"));
    assert(await mirrored.hasSnapshots("big"));
  });
});
