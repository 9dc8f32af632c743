import assert from "node:assert/strict";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { clientOf, fakeMachine, startNodes } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";
const WEB = { imageRef: "web:1", health: { test: ["CMD", "true"] } };
const SOCKET = { ...WEB, mounts: [{ type: "docker-socket" as const, target: "/docker.sock" }] };

const as = (token: string) => ({ headers: { authorization: `Bearer ${token}` } });

Deno.test("only an administrator controls a service with Docker's socket", async (t) => {
  const images = { ...fakeMachine().images, resolve: () => Promise.resolve(`sha256:${"a".repeat(64)}`) };
  await using cluster = await startNodes(["n1"], () => ({ parts: { token: ROOT, images } }));
  const [node] = cluster.nodes;
  node.engine.onExec = withoutShell();
  const apps = clientOf(node, AppService);
  const cli = async (line: string, token = ROOT) => {
    const env = { HYPERCORE_API: `http://127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_TOKEN: token };
    const { out, err } = await runCli(line.split(" "), { env });
    return { out: out.trim(), all: out + err };
  };
  const tokenWith = async (flags: string) => (await cli(`token create ${flags}`)).out;
  const admin = await tokenWith("ann --role admin");
  const operator = await tokenWith("bob --role operate");
  const reader = await tokenWith("eve --role read");
  const scoped = await tokenWith("ci --role operate --scope edge,edge-* --image web");
  const deploy = (token: string, services: object[], name = "edge") =>
    Array.fromAsync(apps.deploy({ application: { name, services } }, as(token)));
  const edge = (password: string) => [
    { name: "proxy", template: { ...SOCKET, labels: { key: "hunter0" } }, privateLabels: { password } },
    { name: "web", template: WEB },
  ];

  await t.step("without the grant, no token gets the socket", async () => {
    await assert.rejects(deploy(admin, edge("a")), /root has not granted it/);
    const schedule = { cron: "@hourly", request: SOCKET };
    await assert.rejects(clientOf(node, ScheduleService).create(schedule, as(admin)), /only the services/);
  });

  await apps.changeGrants({ added: ["app:edge:docker-socket"] }, as(ROOT));
  await deploy(ROOT, edge("hunter1"));
  await deploy(ROOT, edge("hunter2"));

  await t.step("lesser tokens cannot deploy, run, change or enter the service", async () => {
    const application = { name: "edge", services: [{ name: "job", template: SOCKET }] };
    for (const token of [operator, scoped]) {
      await assert.rejects(deploy(token, edge("a")), /permission_denied/);
      await assert.rejects(apps.run({ application }, as(token)), /permission_denied/);
      for (const line of ["exec edge/proxy true", "update edge/proxy --image web:2", "scale edge/proxy=2"]) {
        assert.match((await cli(line, token)).all, token === scoped ? /granted it/ : /role admin/, line);
      }
    }
  });

  await t.step(
    "a disabled service is pinned to its image, which the role operate could replace",
    async () => {
      await apps.changeGrants({ added: ["app:idle:docker-socket"] }, as(ROOT));
      await deploy(
        ROOT,
        [{ name: "proxy", template: { ...SOCKET, imageRef: "idle:1" }, isDisabled: true }],
        "idle",
      );
      const [{ service }] = new AppStore(node.running.records).desiredReleases("idle");
      assert.match(service.template.imageDigest, /^sha256:a{64}$/);
    },
  );

  await t.step("a rollback does not bring back the service's earlier password", async () => {
    assert.match((await cli("rollback edge", operator)).all, /role admin/);
  });

  await t.step("a scoped token cannot put a workload next to the service", async () => {
    const template = { ...WEB, networkMode: "service:proxy" };
    const services = [{
      name: "guest",
      template,
      dependsOn: [{ service: "proxy", condition: "started" as const }],
    }];
    const denied = /granted it Docker's socket/;
    await assert.rejects(apps.run({ application: { name: "edge", services } }, as(scoped)), denied);
    await assert.rejects(deploy(scoped, [{ name: "guest", template: WEB }]), denied);
    const neighbor = { name: "guest", template: { ...WEB, networks: ["edge_default"] } };
    await assert.rejects(deploy(scoped, [neighbor], "edge-two"), denied);
    assert.match((await cli("spawn --name edge-x --volume edge_config:/c web:1", scoped)).all, denied);
    assert.match((await cli("rollback edge", scoped)).all, denied);
  });

  await t.step("a scoped token can see the other services, but not enter or change them", async () => {
    const lines = [
      "exec edge/web true",
      "update edge/web --image web:2",
      "scale edge/web=2",
      "restart edge/web",
      "stop edge/web",
      "remove edge",
    ];
    for (const line of lines) assert.match((await cli(line, scoped)).all, /granted it Docker's socket/, line);
    const files = `http://127.0.0.1:${node.running.httpAddress.port}/files?id=edge/web&path=/etc/hosts`;
    assert.match(await (await fetch(files, as(scoped))).text(), /granted it Docker's socket/);
    assert.match((await cli("inspect edge/web", scoped)).out, /web:1/);
    assert.doesNotMatch((await cli("logs edge/web", scoped)).all, /Cannot/);
  });

  await t.step("lesser tokens cannot read the values of the service's labels", async () => {
    for (const token of [reader, operator, scoped]) {
      for (const line of ["apps edge --json", "inspect edge/proxy", "list --json"]) {
        assert.doesNotMatch((await cli(line, token)).all, /hunter/, line);
      }
      await assert.rejects(apps.getProject({ application: "edge" }, as(token)), /permission_denied/);
    }
    assert.match((await cli("inspect edge/proxy", admin)).out, /key=hunter0/);
  });

  await t.step("a purge withdraws the grant", async () => {
    const { all } = await cli("remove edge --purge --yes");
    await assert.rejects(deploy(admin, edge("a")), /root has not granted it/, all);
  });
});
