import assert from "node:assert/strict";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { MAX_SCHEDULES } from "../../agent/scheduling/cron/schedule_records.ts";
import { ImageRecords } from "../../agent/storage/images/image_records.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

const HOUR_MS = 3_600_000;
const TOKEN = "a-token-of-the-administrator";
const ADMIN = { headers: { authorization: `Bearer ${TOKEN}` } };
const BUILD = "hypercore.internal/shop/app";
const [V1, V2, V3] = ["1", "2", "3"].map((digit) => `sha256:${digit.repeat(64)}`);

/** Returns a Compose file whose services both have the further keys `common`. */
function composeFile(common = ""): string {
  return `
name: shop
services:
  web: {image: ${BUILD}, healthcheck: {test: [CMD, "true"], interval: 100ms, retries: 1000}, ${common}}
  cleanup: {image: ${BUILD}, restart: always, x-hypercore: {schedule: "30 * * * *", time_zone: Asia/Kolkata}, ${common}}
volumes: {data: {}}
`;
}

Deno.test("a scheduled service runs only what its application has released", async (t) => {
  let nowMs = Date.now();
  await using cluster = await startNodes(["n1"], () => ({
    parts: { token: TOKEN, scheduleClock: () => nowMs },
  }));
  const [n1] = cluster.nodes, { engine, running } = n1;
  await using stack = new AsyncDisposableStack();
  const cwd = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const store = new AppStore(running.records);
  let healthCode = 0;
  engine.onExec = withoutShell(() => ({ output: "", exitCode: healthCode }));
  const { token } = await clientOf(n1, TokenService).create(
    { name: "ci", role: "operate", scope: "shop" },
    ADMIN,
  );
  const env = { HYPERCORE_API: `http://127.0.0.1:${running.apiAddress.port}`, HYPERCORE_TOKEN: token };
  const cli = async (...args: string[]) => {
    const { code, out, err } = await runCli(["-p", "shop", ...args], { env, cwd });
    return `${out}${err}exit ${code}`;
  };
  const succeeds = async (...args: string[]) => assert.match(await cli(...args), /exit 0$/);
  const build = (digest: string) =>
    new ImageRecords(running.records).put({
      name: `${BUILD}:latest`,
      digest,
      nodeId: "",
      nodeName: "",
      loadedBy: "ci",
    });
  const workloads = () => running.cluster.core.list().map(({ workload }) => workload);
  const jobs = () =>
    workloads().filter(({ status, sourceRequest }) => status === "running" && sourceRequest!.job);
  /** Lets the running jobs complete, and returns their image digests. */
  const finishJobs = async () => {
    const started = jobs();
    for (const { id } of started) engine.exit(id, 0);
    await until("the jobs have ended", () => jobs().length === 0);
    return started.map(({ sourceRequest }) => sourceRequest!.imageDigest);
  };
  const nextHour = () => {
    nowMs = (Math.floor(nowMs / HOUR_MS) + 1) * HOUR_MS;
    return running.scheduler.check();
  };
  const nextRuns = () => nextHour().then(finishJobs);
  /** Deploys a build whose replica does not become healthy. Returns a function that lets the replica crash. */
  const beginBadUpdate = async (digest: string) => {
    await build(digest);
    healthCode = 1;
    const update = cli("up", "-d");
    const replica = () =>
      workloads().find(({ status, sourceRequest }) =>
        status === "running" && sourceRequest!.imageDigest === digest
      );
    await until("the new replica runs", () => replica() !== undefined);
    return async () => {
      healthCode = 0;
      engine.exit(replica()!.id, 1);
      assert.match(await update, /exit 1$/);
    };
  };
  const file = `${cwd}/compose.yaml`;
  await Deno.writeTextFile(file, composeFile());
  await build(V1);

  await t.step("a scoped token deploys it, and it has no replicas, also for 0.6.0", async () => {
    await succeeds("up", "-d");
    assert.deepEqual(workloads().map(({ sourceRequest }) => sourceRequest!.replica?.service), ["web"]);
    assert.ok(store.releases("shop").find(({ service }) => service.schedule)!.service.isDisabled);
    assert.match(await cli("ps"), /shop\/cleanup .* next run \S+ \d\d:00 UTC/);
    assert.match(await cli("scale", "cleanup=1"), /has a schedule instead of replicas/);
    assert.deepEqual(await nextRuns(), [V1]);
    assert.match(await cli("ps"), /shop\/cleanup .* next run .*, last completed/);
    assert.match(await cli("logs", "cleanup"), /^(hypercore: shop-cleanup-run-\w+ has no log\n)?exit 0$/);
  });

  await t.step("a run is missed during a rollout, and no schedule follows a failed build", async () => {
    const request = { name: "report", imageRef: BUILD, memory: 64 };
    await clientOf(n1, ScheduleService).create({ cron: "@hourly", request }, ADMIN);
    const fail = await beginBadUpdate(V2);
    assert.deepEqual(await nextRuns(), [V1]);
    assert.match(await cli("ps"), /shop\/cleanup missed its last run: the application is rolling out/);
    await fail();
    assert.deepEqual(await nextRuns(), [V1, V1]);
    await running.calls.stop("report");
  });

  await t.step("run starts it at once with the serving image, and the next run waits for it", async () => {
    nowMs += 1000;
    await succeeds("run", "-d", "cleanup");
    assert.match(await cli("ps"), /shop\/cleanup .* last running/);
    assert.deepEqual(await nextRuns(), [V1]);
    assert.match(await cli("ps"), /missed its last run: run \w+ has not finished/);
  });

  await t.step("it follows an update and a rollback", async () => {
    await succeeds("up", "-d");
    assert.deepEqual(await nextRuns(), [V2]);
    await succeeds("rollback");
    assert.deepEqual(await nextRuns(), [V1]);
  });

  await t.step("stop ends its run and pauses it, until start", async () => {
    await nextHour();
    await succeeds("stop", "cleanup");
    assert.deepEqual([jobs(), await nextRuns()], [[], []]);
    assert.match(await cli("ps", "-a"), /shop\/cleanup .* stopped/);
    nowMs += 120_000;
    await succeeds("start");
    await running.scheduler.check();
    assert.deepEqual(await nextRuns(), [V1]);
  });

  await t.step(
    "after a failed update that may have changed its data, it waits for the rollback",
    async () => {
      const text = composeFile('volumes: ["data:/data"]');
      await Deno.writeTextFile(file, text);
      await succeeds("up", "-d");
      await (await beginBadUpdate(V3))();
      assert.deepEqual([await nextRuns(), await nextRuns()], [[], []]);
      assert.match(await cli("check", "shop"), /shop\/cleanup.*a failed update may have changed its data/);
      await succeeds("rollback", "--yes");
      assert.deepEqual(await nextRuns(), [V1]);
    },
  );

  await t.step("a scope has a share of the schedules", async () => {
    const services = Array.from({ length: 64 }, (_, at) => ({
      name: `job${at}`,
      template: { imageRef: BUILD, memory: 64 },
      schedule: { cron: "@daily" },
    }));
    const request = { imageRef: "report:1", name: "other" };
    await clientOf(n1, ScheduleService).create({ cron: "@yearly", request }, ADMIN);
    const deploy = (bearer: string) =>
      Array.fromAsync(
        clientOf(n1, AppService).deploy(
          { application: { name: "shop", services }, dryRun: true },
          { headers: { authorization: `Bearer ${bearer}` } },
        ),
      );
    await assert.rejects(
      deploy(token),
      new RegExp(`would have 64, and its share is ${MAX_SCHEDULES / 4 - 1}`),
    );
    await deploy(TOKEN);
    await running.calls.stop("other");
  });

  await t.step("down removes it with its runs and records", async () => {
    await succeeds("down");
    await nextHour();
    assert.deepEqual([workloads(), running.records.list("schedule-run/")], [[], []]);
  });
});
