import assert from "node:assert/strict";
import { chosenCopiesOf } from "../../agent/storage/volumes/core/spare.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { until } from "../support/until.ts";
import { MirroredShop } from "./mirrored_shop.ts";
import { clientOf, untilRecordsAgree } from "./nodes.ts";

/** Returns a service with a volume of this name, if any. */
function service(name: string, volume?: string) {
  const mounts = volume === undefined
    ? []
    : [{ type: "volume" as const, source: `blog_${volume}`, target: "/data" }];
  const health = { test: ["CMD", "true"], startIntervalMs: 1_000 };
  return { name, template: { imageRef: "db:1", memory: 32, mounts, health } };
}

Deno.test("--copies stays with an application until --copies 1", async ({ step }) => {
  await using shop = new MirroredShop();
  await shop.start();
  const [node] = shop.nodes, apps = clientOf(node, AppService), application = "blog";
  const [web, db, files] = [service("web"), service("db", "pg"), service("files", "files")];
  const rollOut = async (events: ReturnType<typeof apps.deploy>) => {
    const all = (await Array.fromAsync(events)).map(({ event }) => event);
    assert.equal(all.findLast((each) => each.case === "outcome")!.value.problem, "");
    await untilRecordsAgree(shop.nodes);
    const plan = all.find((each) => each.case === "plan")!.value;
    const changed = plan.changes.filter(({ action }) => action !== "keep");
    return { ...plan, changed: changed.map(({ action, service }) => `${action} ${service}`) };
  };
  const up = (services: typeof web[], request: { copies?: number; services?: string[] } = {}) =>
    rollOut(apps.deploy({ application: { name: application, services }, ...request }));
  const copiesOf = (volume: string) =>
    chosenCopiesOf(
      node.running.volumeRecords.registers(`blog_${volume}`).find(({ holder }) => holder)!.mirroring,
    );
  const shown = async () => (await apps.list({ application })).applications[0].copies;
  const remedy = async () => (await clientOf(node, LossService).check({ application })).findings[0].remedy;

  await step("check recommends it, and it replaces only the services with volumes", async () => {
    await up([web, db]);
    assert.match(await remedy(), /"hypercore up --copies 2"/);
    const { changed, details } = await up([web, db], { copies: 2, services: ["web"] });
    assert.deepEqual([changed, copiesOf("pg"), await shown()], [["update db"], 2, 2]);
    assert.match(details.join(), /blog keeps 2 copies/);
    assert.doesNotMatch(await remedy(), /--copies/);
  });

  await step("a rollback, a later deployment and a job have it too", async () => {
    assert.deepEqual([(await up([web, db, files])).changed, copiesOf("files")], [["create files"], 2]);
    assert.deepEqual((await rollOut(apps.rollback({ application, revision: 1n }))).changed, ["remove files"]);
    await apps.run({ application: { name: application, services: [service("job", "job")] } });
    await until("the job's volume is known", () => node.running.volumeRecords.holders("blog_job").length > 0);
    await until("it is mirrored", () => copiesOf("job") === 2);
    assert.equal(await shown(), 2);
  });

  await step("it lasts as long as the volumes", async () => {
    await rollOut(apps.remove({ application }));
    await until("it is removed", async () => (await apps.list({})).applications.length === 1);
    const asked = { application, services: ["db"], volumes: ["blog_pg"] };
    assert.equal((await apps.getProtection(asked)).copies, 2);
    assert.equal((await apps.getProtection({ ...asked, volumes: ["shop_pg"] })).copies, 0);
    await up([web, db]);
    assert.deepEqual([(await up([web, db])).changed, await shown()], [[], 2]);
  });

  await step("--copies 1 converts the volumes back, and ends it", async () => {
    const { changed, warnings } = await up([web, db], { copies: 1 });
    assert.deepEqual([changed, copiesOf("pg"), await shown()], [["update db"], 1, 0]);
    assert.match(warnings.join(), /volume blog_pg keeps its data only on .* other copies are deleted/);
    assert.deepEqual(
      [(await up([web, db, service("new", "new")])).changed, copiesOf("new")],
      [["create new"], 1],
    );
  });
});
