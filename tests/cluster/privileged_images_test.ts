import assert from "node:assert/strict";
import { create, fromJson, type JsonObject } from "@bufbuild/protobuf";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { ImageRecords } from "../../agent/storage/images/image_records.ts";
import { ScheduleRecords } from "../../agent/scheduling/cron/schedule_records.ts";
import { TAKEOVER_MS } from "../../agent/scheduling/cron/scheduler.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ApplicationSchema, AppService, type RolloutEvent } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { Allowlist } from "../../runtime/access/allowlist.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, fakeMachine, startNodes, untilRecordsAgree } from "./nodes.ts";

const [CHOSEN, MARKER] = ["a", "b"].map((digit) => `sha256:${digit.repeat(64)}`);
const TEMPLATE = { hostNamespaces: ["pid"], memory: 64, health: { test: ["CMD", "true"] } };
const HOUR_MS = 3_600_000;
const TOKEN = "a-token-of-the-administrator";
const ADMIN = { headers: { authorization: `Bearer ${TOKEN}` } };

async function succeeds(stream: AsyncIterable<RolloutEvent>): Promise<void> {
  const { event } = (await Array.fromAsync(stream)).at(-1)!;
  assert.equal(event.case === "outcome" && event.value.problem, "");
}

Deno.test("with host privileges, only the image runs that an administrator has chosen", async (t) => {
  let nowMs = Math.ceil(Date.now() / HOUR_MS) * HOUR_MS + 2 * TAKEOVER_MS;
  const { images } = fakeMachine();
  const resolve = (ref: string) => ref === "missing:1" ? images.resolve(ref) : Promise.resolve(CHOSEN);
  const names = () =>
    Promise.resolve([{ name: "docker.io/library/stray:1", digest: MARKER, isPulled: false }]);
  await using cluster = await startNodes(["n1", "n2"], () => ({
    parts: { token: TOKEN, scheduleClock: () => nowMs, images: { ...images, resolve, names } },
  }));
  const [n1, n2] = cluster.nodes, { running } = n1, { placer } = running.placement;
  const apps = clientOf(n1, AppService), schedules = new ScheduleRecords(running.records);
  for (const node of cluster.nodes) {
    node.engine.onExec = withoutShell();
    await new Allowlist(node).add(["host-pid"]);
  }
  const cordon = (cordoned: boolean) =>
    clientOf(n1, ClusterAdminService).cordon({ node: "n2", cordoned }, ADMIN);
  await cordon(true);
  const privileged = (imageRef: string) =>
    create(VmSpawnRequestSchema, { imageRef, hostNamespaces: ["pid"], memory: 64, restart: "no" });
  /** Gives a name to another image, as `image load` does. */
  const replace = async (name: string, loader = {}) => {
    for (const { engine } of cluster.nodes) engine.digests.set(name, MARKER);
    await new ImageRecords(running.records).put({
      name,
      digest: MARKER,
      nodeId: "",
      nodeName: "",
      ...loader,
    });
  };
  const digestsOf = async (name: string, { engine } = n1) =>
    (await engine.list()).filter(({ image }) => image === name).map(({ imageDigest }) => imageDigest);
  const nextHour = async () => {
    await untilRecordsAgree(cluster.nodes);
    nowMs += HOUR_MS;
    await running.scheduler.check();
    await until(
      "all runs are decided",
      () =>
        schedules.list().map(({ id }) => schedules.lastRun(id)).every((run) =>
          run !== undefined && run.dueMs > nowMs - HOUR_MS && !run.isStarting
        ),
    );
    await untilRecordsAgree(cluster.nodes);
  };
  const deployAll = (name: string, services: JsonObject[]) =>
    succeeds(apps.deploy({ application: fromJson(ApplicationSchema, { name, services }) }, ADMIN));
  const deploy = (name: string, imageRef: string, more: JsonObject = {}) =>
    deployAll(name, [{ name: "agent", template: { ...TEMPLATE, imageRef }, ...more }]);
  const scale = (application: string, agent: number) =>
    succeeds(apps.scale({ application, replicas: { agent } }, ADMIN));

  await t.step("a schedule keeps its digest, and one without privileges follows the name", async () => {
    const schedule = (request: object) =>
      clientOf(n1, ScheduleService).create({ cron: "@hourly", request }, ADMIN);
    await assert.rejects(schedule(privileged("missing:1")), /Cannot find the digest of image "missing:1"/);
    await schedule(privileged("trim:1"));
    await schedule({ imageRef: "report:1", memory: 64 });
    for (const name of ["trim:1", "report:1"]) await replace(name);
    await nextHour();
    assert.deepEqual([await digestsOf("trim:1"), await digestsOf("report:1")], [[CHOSEN], [MARKER]]);
  });

  await t.step("a reschedule of a request without a digest is refused", async () => {
    await assert.rejects(placer.place(privileged("trim:1"), { id: "0123456789ab" }), /no digest is stored/);
  });

  await t.step("scale, restart and rollback keep the digest of a service", async () => {
    await deploy("idle", "idle:1", { isDisabled: true });
    await replace("idle:1");
    await scale("idle", 1);
    await succeeds(apps.restart({ application: "idle" }, ADMIN));
    assert.deepEqual(await digestsOf("idle:1"), [CHOSEN]);
    await deploy("idle", "idle:2");
    await succeeds(apps.rollback({ application: "idle" }, ADMIN));
    assert.deepEqual(new Set(await digestsOf("idle:1")), new Set([CHOSEN]));
  });

  await t.step("a service without a digest gets no replica until it is deployed again", async () => {
    await deploy("later", "missing:1", { isDisabled: true });
    await replace("missing:1");
    await assert.rejects(scale("later", 1), /no digest is stored/);
    await replace("missing:1", { isFromAdmin: true });
    await deploy("later", "missing:1");
  });

  await t.step("an image that a lesser token has loaded gets privileges only with consent", async () => {
    await deploy("asks", "asks:1");
    await replace("asks:1", { loadedBy: "bob" });
    const reason = /loaded by the token "bob"/;
    await assert.rejects(deploy("asks", "asks:1"), reason);
    await assert.rejects(placer.spawn(privileged("asks:1")), /naming it as asks:1@sha256:b{64}/);
    const schedule = { cron: "@hourly", request: privileged("asks:1") };
    await assert.rejects(clientOf(n1, ScheduleService).create(schedule, ADMIN), reason);
    const job = { name: "asks", services: [{ name: "job", template: privileged("asks:1") }] };
    await assert.rejects(apps.run({ application: job }, ADMIN), reason);
    const env = { HYPERCORE_API: `http://127.0.0.1:${running.apiAddress.port}`, HYPERCORE_TOKEN: TOKEN };
    const update = ["update", "asks/agent", "--image", "asks:1"];
    assert.match((await runCli(update, { env })).err, reason);
    assert.deepEqual(await digestsOf("asks:1"), [CHOSEN]);
    const { code, err } = await runCli([...update, "--yes"], { env });
    assert.equal(code, 0, err);
    assert.ok((await digestsOf("asks:1")).includes(MARKER));
    await deploy("asks", "asks:1");
  });

  await t.step("a loaded image without a record needs that consent too", async () => {
    await assert.rejects(
      deploy("stray", "stray:1", { pullPolicy: "never" }),
      /not known that an administrator/,
    );
    await assert.rejects(placer.spawn(privileged("stray:1")), /not known that an administrator/);
  });

  const { token } = await clientOf(n1, TokenService).create({ name: "operator", role: "operate" }, ADMIN);
  const operator = { headers: { authorization: `Bearer ${token}` } };

  await t.step("operate cannot change the image of a disabled service", async () => {
    for (const imageRef of ["off:1", "off:2"]) await deploy("off", imageRef, { isDisabled: true });
    await assert.rejects(
      succeeds(apps.rollback({ application: "off", revision: 1n }, operator)),
      /the role admin/,
    );
  });

  await t.step("a refused update leaves a workload standalone", async () => {
    await placer.spawn({ ...privileged("solo:1"), name: "solo" });
    await assert.rejects(
      succeeds(apps.update({ id: "solo", imageRef: "solo:2" }, operator)),
      /the role admin/,
    );
    assert.equal(new AppStore(running.records).record("solo"), undefined);
  });

  await t.step("operate can neither run a command in such a workload, nor use its files", async () => {
    const api = `http://127.0.0.1:${running.httpAddress.port}`;
    const headers = { ...operator.headers, "content-type": "application/json" };
    const calls = [
      { path: "/hypercore.v1.WorkloadService/ExecSync", method: "POST", body: '{"id":"solo","args":["id"]}' },
      { path: "/files?id=solo&path=/a", method: "PUT", body: "" },
      { path: "/files?id=solo&path=/a", method: "GET" },
    ];
    for (const { path, ...request } of calls) {
      const response = await fetch(api + path, { ...request, headers });
      assert.match(`${response.status} ${await response.text()}`, /^403 .*the role admin/);
    }
  });

  await t.step("a global service without nodes keeps its digest, and operate cannot change it", async () => {
    for (const imageRef of ["watch:1", "watch:2"]) {
      const template = { ...TEMPLATE, imageRef, networkMode: "service:vpn", constraints: ["node.name=n2"] };
      await deployAll("watch", [
        { name: "vpn", isGlobal: true, template: { ...TEMPLATE, imageRef: "vpn:1" } },
        { name: "agent", isGlobal: true, template, dependsOn: [{ service: "vpn", condition: "started" }] },
      ]);
    }
    await assert.rejects(
      succeeds(apps.rollback({ application: "watch", revision: 1n }, operator)),
      /the role admin/,
    );
    await replace("watch:2");
    await cordon(false);
    await until("it runs", async () => (await digestsOf("watch:2", n2)).length > 0);
    assert.deepEqual(await digestsOf("watch:2", n2), [CHOSEN]);
  });
});
