import assert from "node:assert/strict";
import { ScheduleRecords } from "../../../agent/scheduling/cron/schedule_records.ts";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { step } from "../../e2e/support/live_cluster.ts";
import { until } from "../../support/until.ts";
import { MirroredShop, VOLUME } from "../../cluster/mirrored_shop.ts";
import { type TestNode, untilRecordsAgree } from "../../cluster/nodes.ts";

const HOUR_MS = 3_600_000;

Deno.test("a schedule borrows the volume of an application", async (t) => {
  let nowMs = Math.ceil(Date.now() / HOUR_MS) * HOUR_MS + 40_000;
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start(undefined, () => ({ scheduleClock: () => nowMs }));
  let { nodes } = shop;
  const env = { HYPERCORE_API: `http://127.0.0.1:${voter.running.apiAddress.port}` };
  const cli = (line: string) => runCli(line.split(" "), { env });
  const ok = async (line: string) => {
    const { code, out, err } = await cli(line);
    assert.equal(code, 0, err);
    return out;
  };
  const schedule = (name: string, mount: string) =>
    `spawn ${name}:1 --name ${name} --memory 64 --schedule @hourly --volume ${VOLUME}:${mount}`;
  const runs = () => voter.running.cluster.core.list().filter(({ workload }) => workload.sourceRequest?.job);
  const schedules = new ScheduleRecords(voter.running.records);
  /** Lets the only schedule come due. Returns why the run was missed, or "". */
  const tick = async () => {
    await untilRecordsAgree(nodes);
    nowMs += HOUR_MS;
    const { problem } = await until("the run is decided", async () => {
      for (const { running } of nodes) await running.scheduler.check();
      const last = schedules.lastRun(schedules.list()[0].id);
      return last !== undefined && nowMs - last.dueMs < HOUR_MS && !last.isStarting ? last : undefined;
    });
    return problem;
  };
  const runningOn = ({ name }: TestNode) =>
    until(
      `a job runs on ${name}`,
      () =>
        runs().find(({ nodeName, workload }) => nodeName === name && workload.status === "running")?.workload
          .id,
    );
  const finish = async (node: TestNode, output: string) => {
    const id = await runningOn(node);
    node.engine.writeLog(id, `${output}\n`);
    node.engine.exit(id, 0);
    await until("it has ended", () => runs().every(({ workload }) => workload.status === "completed"));
  };

  await step(t, "writing needs consent, and is rejected on a database", async () => {
    const unasked = await cli(schedule("tidy", "/data"));
    assert.match(unasked.err, /would write to volume "shop_pg" of application "shop".*add --yes/);
    assert.match(
      (await cli(`${schedule("tidy", "/var/lib/mysql")} --yes`)).err,
      /second writer of the MySQL/,
    );
    assert.match((await cli(`${schedule("tidy", "/data:ro")} --backup every=1h`)).err, /owner's backups/);
    assert.deepEqual(schedules.list(), []);

    await ok(`${schedule("tidy", "/data")} --yes`);
    assert.equal(await tick(), "");
    await finish(holder, "tidied");
    await shop.commit(holder, "PG_VERSION");
    assert.match(await tick(), /second writer of the PostgreSQL data in "\/data"/);
    assert.match((await cli(`${schedule("other", "/data")} --yes`)).err, /second writer of the PostgreSQL/);
  });

  await step(t, "stop removes a schedule with its runs", async () => {
    await ok("stop tidy");
    await until("the runs are gone", () => runs().length === 0);
  });

  await step(t, "only a schedule can borrow", async () => {
    const mounts = [{ type: "volume", source: VOLUME, target: "/data" }];
    const request = { imageRef: "a:1", restart: "no", mounts, job: { borrowedVolumes: [VOLUME] } };
    await assert.rejects(voter.call("cluster.services.api.ClusterService/Spawn", request), /only a schedule/);
  });

  await step(t, "a reader runs beside the service, blocks no update, and changes no copies", async () => {
    const mounts = [{ type: "volume", source: VOLUME, target: "/data", readOnly: true }];
    const request = { imageRef: "dump:1", name: "dump", memory: 64, mounts, volumeCopies: 1 };
    await voter.call("hypercore.v1.ScheduleService/Create", { cron: "@hourly", request });
    assert.match((await cli("exec dump true")).err, /Cannot find a run of schedule "dump": it has none/);
    assert.match((await cli("update dump --image dump:2")).err, /it is a schedule; stop it/);
    assert.equal((await cli("logs dump")).err, "hypercore: dump has no log\n");
    assert.equal(await tick(), "");
    const id = await runningOn(holder);
    await shop.deploy("db:2");
    assert(
      (await holder.engine.list()).some(({ image, status }) => image === "db:2" && status === "running"),
    );
    assert.equal(shop.inSync(holder).length, 2);
    assert.match((await cli("move dump")).err, new RegExp(`"${id}": it is a job`));
    for (const verb of ["start", "restart", "kill"]) {
      assert.match(
        (await cli(`${verb} dump`)).err,
        /it is a schedule, whose runs start only when they are due/,
      );
    }
    await finish(holder, "first");
    assert.equal(await ok("logs dump"), "first\n");
  });

  await step(t, "it runs while the application is down, and keeps the volume in use", async () => {
    await ok("remove shop");
    assert.equal(await tick(), "");
    await runningOn(holder);
    await shop.deploy("db:2");
    const removal = await cli("remove --volumes shop");
    assert.match(removal.out + removal.err, /shop_pg.*workload \w+ uses it/);
    await shop.deploy("db:2");
    assert(
      (await holder.engine.list()).some(({ image, status }) => image === "db:2" && status === "running"),
    );
    await finish(holder, "second");
    assert.match(await ok("logs dump"), /^dump-\d{12} \| first\ndump-\d{12} \| second\n$/);
  });

  await step(t, "it follows the volume to another node, and so does its log", async () => {
    await shop.untilProtected();
    let followed = "";
    const following = runCli(["logs", "-f", "dump"], { env, onOut: (text) => void (followed += text) });
    await until("it follows", () => followed.includes("second"));
    await ok(`move shop/db --to ${mirror.name}`);
    assert.equal(await tick(), "");
    await finish(mirror, "third");
    await until("it has the new run", () => followed.includes("third"));
    await ok("stop dump");
    assert.equal((await following).code, 0);
  });

  await step(t, "it runs on the node to which the volume has failed over", async () => {
    await ok(schedule("dump", "/data:ro"));
    await shop.untilProtected();
    shop.fail(mirror);
    nodes = [holder, voter];
    await until("the database has failed over", () => shop.runsOn(holder));
    assert.equal(await tick(), "");
    await runningOn(holder);
  });
});
