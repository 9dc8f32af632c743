import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import net from "node:net";
import { create as createMessage, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { type Client, createClient } from "@connectrpc/connect";
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node";
import { MAX_OPEN_CALLS } from "../../agent/api/call_limits.ts";
import { HTTP_ACCESS } from "../../agent/api/http/mod.ts";
import { accessTable } from "../../agent/api/interceptors.ts";
import { ClusterService, VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { FileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import { requestEntry } from "../../agent/proxy/testing/request_entry.ts";
import { FakeProxy } from "../../agent/workloads/testing.ts";
import { LogService } from "../../proto/gen/hypercore/v1/log_pb.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { NameService } from "../../proto/gen/hypercore/v1/name_pb.ts";
import { StatsService } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { startNodes, type TestNode } from "./nodes.ts";

const LOCAL = "the-token-in-the-data-dir";
const PACKAGES = ["hypercore.v1", "cluster.services.api"];

/** Calls that need no token. These lists do not come from the access table, so that the test notices a change of it. */
const PUBLIC = words(
  "/ /dashboard.css /dashboard.emulator.js /dashboard.js /dashboard.svg /healthz /logout /readyz",
);
/** Calls that the role `read` permits. */
const READ = words(`
  /list /login /metrics /openapi.json
  AlertService/GetWebhook
  AppService/GetProtection AppService/List AppService/ListBackups
  BeaconService/Attest BeaconService/List
  CertificateService/GetOffer CertificateService/List
  ClusterAdminService/Members ClusterAdminService/Reachability ClusterAdminService/Rtt ClusterAdminService/WatchCluster
  ClusterService/List
  DashboardService/CreateLogin DashboardService/ReadHistory DashboardService/Watch
  HistoryService/ListEvents HistoryService/ListIncidents
  IdentityService/Show
  ImageService/ListImages
  LossService/Check LossService/GetOutage LossService/GetRebootState LossService/ListFindings LossService/ListForecasts
  MirrorService/GetDefault
  NameService/Find
  NodeService/Info
  OffsiteService/Status
  PolicyService/Explain PolicyService/Get
  ProofService/Export ProofService/Show ProofService/Verify
  SecretService/List
  SettingsService/List
  StatsService/Read
  TokenService/Show
  UsageService/Export UsageService/Get
  VolumeService/List VolumeService/ListOperations
  WorkloadService/Inspect WorkloadService/WatchEvents
`);
/** Calls that the role `operate` permits in addition. All others need the role `admin`. */
const OPERATE = words(`
  /files /logs /spawn /stop
  /v1/groups /v1/vms /v1/vms/{id} /v1/vms/{id}/exec /v1/vms/{id}/files
  AppService/Acknowledge AppService/Backup AppService/Pull AppService/Restore
  AppService/Deploy AppService/Remove AppService/Restart AppService/Rollback AppService/Scale AppService/Update
  AppService/Run AppService/Start AppService/Stop AppService/AwaitCopies AppService/GetFolders AppService/ListBuilds
  AppService/GetTranslatedRoutes AppService/ConfirmRemoval
  AppService/BeginCopy AppService/CancelCopy
  BackupFileService/List BackupFileService/Read
  BackupService/Create BackupService/RemoveAll BackupService/Restore
  CertificateService/PreviewRenewal CertificateService/Renew
  ClusterAdminService/Move
  ClusterService/Logs ClusterService/Spawn ClusterService/Stop
  FileService/Read FileService/Stat FileService/Write
  ImageService/ChoosePlatform ImageService/FindBlobs ImageService/Load ImageService/Pull ImageService/RemoveImage
  LogService/ListRequests LogService/Read LogService/Search
  MirrorService/Compare MirrorService/Set
  CoverService/Settle CoverService/FindWriters
  OffsiteService/BackUp OffsiteService/Restore
  PreviewService/Scale PreviewService/Rollback PreviewService/Start PreviewService/Stop PreviewService/Restart
  PreviewService/Remove PreviewService/Backup PreviewService/Restore PreviewService/Move
  PreviewService/RestartWorkload PreviewService/RemoveWorkload
  PoolService/Create ScheduleService/Create
  SecretService/Login SecretService/Logout SecretService/Remove SecretService/Set
  TerminalService/Open TerminalService/Send
  VolumeService/Acknowledge VolumeService/CheckRoom VolumeService/Export VolumeService/Import VolumeService/Remove VolumeService/SetAside
  WorkloadService/ExecSync WorkloadService/Extend WorkloadService/ForwardPort WorkloadService/Resume WorkloadService/Suspend
  WorkloadService/Attach WorkloadService/Exec WorkloadService/Restart WorkloadService/Spawn WorkloadService/StreamLogs
`);

/** Calls that `--logs` adds to the role `read`. */
const LOGS = words(`
  /logs ClusterService/Logs LogService/ListRequests LogService/Read LogService/Search WorkloadService/StreamLogs
`);

/** Calls with which a token with a scope manages the folders and builds of its applications. */
const OF_DEPLOYS = words(`
  ImageService/ChoosePlatform ImageService/FindBlobs ImageService/ListImages ImageService/Load ImageService/RemoveImage
  VolumeService/Import VolumeService/List VolumeService/ListOperations
`);

/** Fields of a spawn request that weaken the containment of a workload, with the error for a token with a scope. */
const WEAKENING: [MessageInitShape<typeof VmSpawnRequestSchema>, RegExp][] = [
  [{ userns: "host" }, /Cannot use user namespace "host"/],
  [{ seccomp: "unconfined" }, /Cannot use seccomp profile "unconfined"/],
  [{ seccomp: '{"defaultAction":"SCMP_ACT_ALLOW"}' }, /Cannot use seccomp profile "\{/],
  [{ apparmor: "unconfined" }, /Cannot use AppArmor profile "unconfined"/],
  [{ newPrivileges: true }, /Cannot use security option "no-new-privileges=false"/],
  [{ capAdd: ["NET_ADMIN", "cap_sys_admin"] }, /Cannot use capability "cap_sys_admin"/],
  [{ capAdd: ["all"], runtime: { name: "runsc" } }, /Cannot use capability "all"/],
  [{ ulimits: [{ name: "rtprio", soft: 0n, hard: 99n }] }, /Cannot use ulimit "rtprio"/],
  [{ runtime: { name: "io.containerd.runc.v1" } }, /Cannot use runtime "io.containerd.runc.v1"/],
  [{ runtime: { name: "io.containerd.kata.v2" } }, /Cannot use runtime "io.containerd.kata.v2"/],
];

function words(text: string): string[] {
  return text.trim().split(/\s+/);
}

interface Clients extends Disposable {
  admin: Client<typeof ClusterAdminService>;
  apps: Client<typeof AppService>;
  cluster: Client<typeof ClusterService>;
  workloads: Client<typeof WorkloadService>;
  stats: Client<typeof StatsService>;
  files: Client<typeof FileService>;
  logs: Client<typeof LogService>;
  loss: Client<typeof LossService>;
  names: Client<typeof NameService>;
  tokens: Client<typeof TokenService>;
  volumes: Client<typeof VolumeService>;
}

/** Returns gRPC clients that send a token. */
function clientsOf(node: TestNode, token: string): Clients {
  const baseUrl = `http://127.0.0.1:${node.running.apiAddress.port}`;
  const sessionManager = new Http2SessionManager(baseUrl);
  const transport = createGrpcTransport({
    baseUrl,
    sessionManager,
    interceptors: [(next) => (request) => {
      request.header.set("authorization", `Bearer ${token}`);
      return next(request);
    }],
  });
  return {
    admin: createClient(ClusterAdminService, transport),
    apps: createClient(AppService, transport),
    cluster: createClient(ClusterService, transport),
    workloads: createClient(WorkloadService, transport),
    stats: createClient(StatsService, transport),
    files: createClient(FileService, transport),
    logs: createClient(LogService, transport),
    loss: createClient(LossService, transport),
    names: createClient(NameService, transport),
    tokens: createClient(TokenService, transport),
    volumes: createClient(VolumeService, transport),
    [Symbol.dispose]: () => sessionManager.abort(),
  };
}

/** Sends an empty JSON request to an API method or HTTP path. Returns the status. */
async function statusOf(node: TestNode, call: string, token: string): Promise<number> {
  const { apiAddress, httpAddress } = node.running;
  const isMethod = !call.startsWith("/");
  const [first] = call.split("/");
  const name = isMethod ? `/${PACKAGES[first === "ClusterService" ? 1 : 0]}.${call}` : call;
  const response = await fetch(`http://127.0.0.1:${(isMethod ? apiAddress : httpAddress).port}${name}`, {
    method: isMethod || call === "/spawn" ? "POST" : "GET",
    headers: { "content-type": "application/json", authorization: `Bearer ${token}` },
    ...((isMethod || call === "/spawn") && { body: "{}" }),
  });
  await response.body?.cancel();
  return response.status;
}

async function messages<T>(stream: AsyncIterable<T>): Promise<T[]> {
  return await Array.fromAsync(stream);
}

Deno.test("each token can do what its role and scope say, on every node", async (t) => {
  await using stack = new AsyncDisposableStack();
  const proxies = { n1: new FakeProxy(), n2: new FakeProxy() };
  const { nodes: [n1, n2] } = stack.use(
    await startNodes(["n1", "n2"], (name) => ({ parts: { token: LOCAL, proxy: proxies[name as "n1"] } })),
  );
  const local = stack.use(clientsOf(n1, LOCAL));
  const create = async (name: string, role: string, scope = "") =>
    (await local.tokens.create({ name, role, scope, images: scope === "" ? [] : ["web"] })).token;
  const tokens = { read: await create("ann", "read"), operate: await create("bob", "operate") };
  const admin = await create("eve", "admin");
  const shop = await create("ci", "operate", "shop,shop-*");

  const apis = n2.running.features.flatMap(({ clientApis = [] }) => clientApis);
  const access = { ...Object.fromEntries(accessTable(apis)), ...HTTP_ACCESS };

  await t.step("roles, for every method and path", async () => {
    assert.deepEqual([...PUBLIC, ...READ, ...OPERATE].filter((call) => !(call in access)), []);
    for (const call of Object.keys(access)) {
      if (PUBLIC.includes(call)) continue;
      const isRefused = { read: !READ.includes(call), operate: ![...READ, ...OPERATE].includes(call) };
      for (const each of ["read", "operate"] as const) {
        // Prometheus needs no token on loopback.
        const status = await statusOf(n2, call, tokens[each]);
        assert.equal(status === 403, isRefused[each], `${call} as ${each}: ${status}`);
        assert.notEqual(status, 401, call);
      }
    }
    assert.deepEqual(Object.keys(access).filter((call) => access[call].role === "none").sort(), PUBLIC);
    using eve = clientsOf(n2, admin);
    assert.deepEqual((await eve.tokens.list({})).tokens.map(({ name, role }) => `${name} ${role}`), [
      "ann read",
      "bob operate",
      "ci operate",
      "eve admin",
    ]);
  });

  await t.step("--logs adds the logs to the role read, and nothing else", async () => {
    const { token } = await local.tokens.create({ name: "lou", role: "read", readsLogs: true });
    for (const call of Object.keys(access).filter((call) => !PUBLIC.includes(call))) {
      assert.equal(await statusOf(n2, call, token) === 403, ![...READ, ...LOGS].includes(call), call);
    }
    const { id } = await local.cluster.spawn({ imageRef: "web:1", name: "talker", node: "n1" });
    // Other responses would lose the end of this line for the role read.
    const line = "job ended with exit code 1: GET /a?b failed";
    n1.engine.writeLog(id, `${line}\n`);
    using lou = clientsOf(n2, token);
    await until("n2 knows the workload", () => n2.running.cluster.core.find(id).kind === "found");
    assert.equal((await lou.logs.search({ names: ["talker"] })).lines.at(-1)!.text, line);
    assert((await lou.cluster.logs({ id })).logs.includes(line));
    await local.cluster.stop({ id });
    await until("n2 has forgotten it", () => n2.running.cluster.core.find(id).kind !== "found");
    await local.tokens.remove({ name: "lou" });
    const operator = local.tokens.create({ name: "lou", role: "operate", readsLogs: true });
    await assert.rejects(operator, /--logs \(reads_logs\) is for the role read/);
  });

  await t.step("a scope, also for lists and by id", async () => {
    const blog = await local.cluster.spawn({ imageRef: "web:1", name: "blog", node: "n1" });
    using ci = clientsOf(n2, shop);
    const web = await ci.cluster.spawn({ imageRef: "web:1", name: "shop-web", node: "n1" });
    for (const name of ["", "blog2", "shops"]) {
      await assert.rejects(ci.cluster.spawn({ imageRef: "web:1", name }), { code: 7, message: /"shop"/ });
    }
    for (const [type, source] of [["volume", "blog"], ["volume", "shops"], ["bind", "/srv/shop"]] as const) {
      const mounts = [{ type, source, target: "/data" }];
      const spawn = ci.cluster.spawn({ imageRef: "web:1", name: "shop-db", mounts });
      await assert.rejects(spawn, { code: 7, message: /Cannot mount/ });
    }
    const withDevice = ci.cluster.spawn({ imageRef: "web:1", name: "shop-db", devices: ["/dev/kvm"] });
    await assert.rejects(withDevice, { code: 7, message: /Cannot use device "\/dev\/kvm"/ });
    const inNetwork = ci.cluster.spawn({ imageRef: "web:1", name: "shop-db", networks: ["shop", "blog"] });
    await assert.rejects(inNetwork, { code: 7, message: /Cannot join network "blog"/ });
    const secrets = [{ record: "secret/blog-db", target: "/run/secrets/db" }];
    const withSecret = ci.cluster.spawn({ imageRef: "web:1", name: "shop-db", files: secrets });
    await assert.rejects(withSecret, { code: 7, message: /Cannot use secret "blog-db"/ });
    const listed = async ({ cluster }: Clients) =>
      (await cluster.list({})).states.flatMap(({ workloads }) => workloads.map(({ id }) => id)).sort();
    using bob = clientsOf(n2, tokens.operate);
    await until("n2 knows both", async () => (await listed(bob)).length === 2);
    assert.deepEqual(await listed(ci), [web.id]);
    const found = async ({ names }: Clients, name: string) => (await names.find({ name })).workloadId;
    assert.equal(await found(bob, "blog"), blog.id);
    assert.deepEqual([await found(ci, "blog"), await found(ci, "shop-web")], ["", web.id]);
    const measured = async ({ stats }: Clients, ...ids: string[]) =>
      (await stats.read({ ids })).workloads.map(({ id, node, pids }) => `${id} ${node} ${pids}`).sort();
    assert.deepEqual(await measured(bob), [`${blog.id} n1 1`, `${web.id} n1 1`].sort());
    assert.deepEqual(await measured(bob, "blog"), [`${blog.id} n1 1`]);
    for (const ids of [[], ["shop-web"]]) assert.deepEqual(await measured(ci, ...ids), [`${web.id} n1 1`]);
    await ci.files.write(archiveFor("shop-web"));
    const files = await messages(ci.files.read({ id: "shop-web", path: "/data" }));
    assert.equal(files.map(({ data }) => new TextDecoder().decode(data)).join(""), "archive");
    assert.deepEqual(
      await ci.files.stat({ id: "shop-web", path: "/data" }).then(({ type }) => type),
      "directory",
    );
    const path = `http://127.0.0.1:${n2.running.httpAddress.port}`;
    const headers = { authorization: `Bearer ${shop}` };
    const file = (id: string, init?: RequestInit) =>
      fetch(`${path}/files?id=${id}&path=/a`, { ...init, headers });
    assert.equal((await file("shop-web", { method: "PUT", body: "bytes" })).status, 204);
    assert.equal(await (await file("shop-web")).text(), "bytes");
    for (let i = 0; i <= MAX_OPEN_CALLS; i++) {
      const response = await file("shop-web", { method: i % 2 ? "HEAD" : "GET" });
      await response.body?.cancel();
      assert.equal(response.status, 200, "finished downloads hold nothing");
    }
    const text = await (await fetch(`${path}/list`, { headers })).text();
    assert(text.includes(web.id) && !text.includes(blog.id));
    for (const id of ["blog", blog.id, blog.id.slice(0, 11)]) {
      const missing = { code: 5 };
      await assert.rejects(ci.cluster.stop({ id }), missing);
      await assert.rejects(ci.cluster.logs({ id }), missing);
      await assert.rejects(ci.workloads.inspect({ id }), missing);
      await assert.rejects(ci.files.write(archiveFor(id)), missing);
      await assert.rejects(messages(ci.files.read({ id, path: "/data" })), missing);
      await assert.rejects(ci.stats.read({ ids: ["shop-web", id] }), missing);
      await assert.rejects(messages(ci.workloads.streamLogs({ id })), missing);
      await assert.rejects(messages(ci.logs.read({ names: ["shop-web", id] })), missing);
      await assert.rejects(ci.logs.search({ names: ["shop-web", id], text: "a" }), missing);
      await assert.rejects(ci.logs.listRequests({ name: id }), missing);
      await assert.rejects(messages(ci.workloads.exec(execOf(id))), missing);
      await assert.rejects(ci.workloads.execSync({ id, args: ["true"] }), missing);
      for (const init of [{}, { method: "PUT", body: "" }]) {
        const refusal = await file(id, init);
        assert.match(`${refusal.status} ${await refusal.text()}`, /^404 .*Cannot find workload/);
      }
      const response = await fetch(`${path}/stop?id=${id}`, { headers });
      assert.match(await response.text(), /Cannot find workload/);
    }
    assert.equal(await statusOf(n2, "ClusterAdminService/Members", shop), 403);
    for (
      const call of Object.keys(access).filter((call) =>
        /^(Backup|Folder|NodeFolder|Image|Schedule|Secret|Token|Volume)Service/.test(call) &&
        !OF_DEPLOYS.includes(call) && call !== "TokenService/Show"
      )
    ) {
      assert.equal(await statusOf(n2, call, shop), 403, call);
    }
    const renew = (name: string) => ci.volumes.setAside({ name, isRenewal: true });
    await assert.rejects(renew("blog.web..modules"), /must belong to an application in the scope/);
    await assert.rejects(renew("shop_data"), /only anonymous volumes/);
    await assert.rejects(renew("shop.web..modules"), /Cannot find volume/);
    const answers = await messages(ci.workloads.exec(execOf("shop-web")));
    assert.deepEqual(answers.map(({ response }) => response.case), ["started", "stdout", "exitCode"]);
    await ci.cluster.stop({ id: "shop-web" });
    assert.deepEqual(await listed(local), [blog.id]);
  });

  await t.step("a scope, for applications", async () => {
    using ci = clientsOf(n2, shop);
    const data = new TextEncoder().encode("x");
    const digest = createHash("sha256").update(data).digest("hex").slice(0, 32);
    await n2.running.records.put("secret/shop-key", data, { isSecret: true });
    const deploy = (name: string, fields = {}) => {
      const services = [{ name: "web", template: { imageRef: "web:1", ...fields } }];
      return messages(
        ci.apps.deploy({ application: { name, services, contents: [{ digest, data }] }, dryRun: true }),
      );
    };
    const files = [{ record: `content/shop/${digest}`, target: "/a" }];
    const own = { files, networks: ["shop_default"], secretEnv: { KEY: "shop-key" } };
    assert.equal((await deploy("shop", own))[0].event.case, "plan");
    for (
      const [name, fields] of [
        ["blog", {}],
        ["shop", { networks: ["blog_default"] }],
        ["shop", { mounts: [{ type: "volume" as const, source: "blog_data", target: "/data" }] }],
        ["shop", { files: [{ record: "secret/blog", target: "/a" }] }],
        ["shop", { secretEnv: { KEY: "blog" } }],
      ] as const
    ) {
      await assert.rejects(deploy(name, fields), { code: 7, message: /with this token/ });
    }
    await assert.rejects(messages(ci.apps.remove({ application: "blog" })), { code: 7 });
    await assert.rejects(ci.loss.check({ application: "blog" }), { code: 7, message: /with this token/ });
    await assert.rejects(ci.loss.check({}), { code: 7, message: /the cluster: .*"hypercore check APP"/ });
    assert.deepEqual((await ci.apps.list({})).applications, []);
  });

  await t.step("a scope has its application with its jobs, and none with a longer name", async () => {
    using exact = clientsOf(n1, await create("exact", "operate", "mall"));
    using longer = clientsOf(n1, await create("longer", "operate", "mall-*"));
    const app = (name: string, networks: string[] = []) => ({
      application: {
        name,
        services: [{ name: "web", isDisabled: true, template: { imageRef: "web:1", node: "n1", networks } }],
      },
    });
    await messages(exact.apps.deploy(app("mall", ["mall_billing"])));
    await messages(local.apps.deploy(app("mall-billing", ["mall_billing", "mall_billing_db"])));
    await messages(exact.apps.deploy(app("mall", ["mall_billing"])));
    await assert.rejects(
      messages(exact.apps.deploy(app("mall", ["mall_billing_db"]))),
      /an application outside the scope/,
    );
    for (const [name, own, other] of [["mall", exact, longer], ["mall-billing", longer, exact]] as const) {
      assert.deepEqual((await own.apps.list({})).applications.map(({ name }) => name), [name]);
      await assert.rejects(messages(other.apps.deploy(app(name))), { code: 7 });
      await assert.rejects(other.apps.run(app(name)), { code: 7 });
      const { id } = await own.apps.run(app(name));
      const [job] = (await own.stats.read({})).workloads;
      assert.deepEqual([job.id, (await other.stats.read({})).workloads], [id, []]);
      await assert.rejects(other.cluster.stop({ id }), { code: 5 });
      await own.cluster.stop({ id });
      await messages(own.logs.read({ names: [job.name] }));
      await assert.rejects(messages(other.logs.read({ names: [job.name] })), { code: 5 });
    }
    for (const application of ["mall", "mall-billing"]) await messages(local.apps.remove({ application }));
    for (const name of ["exact", "longer"]) await local.tokens.remove({ name });
  });

  await t.step("a rollback with a scope brings back nothing that exceeds it", async () => {
    using ci = clientsOf(n2, shop);
    using bob = clientsOf(n2, tokens.operate);
    const application = "shop-back";
    const deploy = (fields: object, takeOver?: { isLocal: boolean }) => {
      const template = { imageRef: "other:1", memory: 64, networks: ["edge"], ...fields };
      return messages(
        bob.apps.deploy({
          application: { name: application, services: [{ name: "web", template }] },
          takeOver,
        }),
      );
    };
    await deploy({ userns: "host" }, { isLocal: true });
    // The node ties this revision to its home, which no token can ask for.
    await deploy({ extraHosts: ["host=host-gateway"] });
    await deploy({ env: ["A=2"] });
    const rollback = (revision: bigint) => messages(ci.apps.rollback({ application, revision }));
    await assert.rejects(rollback(1n), { code: 7, message: /Cannot use user namespace "host"/ });
    // It keeps the image and the network, which the token could not have chosen.
    await rollback(2n);
    const [{ event }] = await messages(ci.logs.read({ names: [application] }));
    assert.deepEqual(event.case === "start" && event.value.names, [`${application}/web.1`]);
    using other = clientsOf(n1, await create("other", "operate", "blog"));
    for (
      const name of [
        application,
        `${application}/web`,
        ...n1.engine.listLogs().concat(n2.engine.listLogs()).filter(({ name }) =>
          name.startsWith(application)
        ).map(({ id }) => id),
      ]
    ) {
      await assert.rejects(messages(other.logs.read({ names: [name] })), { code: 5 });
      await assert.rejects(other.logs.listRequests({ name }), { code: 5 });
    }
    proxies.n1.requestLog.push(requestEntry({ service: `${application}/web`, id: "own" }));
    const { requests } = await ci.logs.listRequests({ name: application });
    assert.deepEqual(requests.map(({ id, node }) => `${id} ${node}`), ["own n1"]);
    await messages(ci.apps.remove({ application }));
  });

  await t.step("a scope gets a privileged microVM only with KVM, wherever it starts", async () => {
    using ci = clientsOf(n1, shop);
    const fields = { imageRef: "web:1", memory: 64, privileged: true, runtime: { name: "vm" } };
    const spawn = (more = {}) => ci.cluster.spawn({ ...fields, name: "shop-vm", ...more });
    n1.engine.accelerator = n2.engine.accelerator = "emulation";
    await assert.rejects(spawn(), /the workload needs KVM/);
    await assert.rejects(spawn({ runtime: { name: "vm", options: { accelerator: "" } } }), /is not kvm/);
    for (const name of ["runc", "runsc"]) {
      await assert.rejects(spawn({ runtime: { name } }), {
        code: 7,
        message: /"privileged".* use a microVM/,
      });
    }
    n2.engine.accelerator = "kvm";
    const { id, node } = await spawn();
    assert.equal(node, "n2");
    // Like a failover, a move places the stored request, and an administrator's token does not change that.
    assert.match(
      await messages(local.admin.move({ id, minUptimeMs: 0 })).then(Deno.inspect, String),
      /needs KVM/,
    );
    await ci.cluster.stop({ id });

    const application = "shop-docker";
    const deploy = ({ apps }: Clients, template: object) =>
      messages(apps.deploy({ application: { name: application, services: [{ name: "web", template }] } }));
    // With a health check, a rollout need not wait to see whether the replica keeps running.
    n1.engine.onExec = n2.engine.onExec = withoutShell();
    const template = { ...fields, health: { test: ["CMD", "true"] } };
    await deploy(local, template);
    await deploy(ci, template);
    const vms = async ({ engine }: TestNode) => (await engine.list()).filter(({ vm }) => vm).length;
    await until("it runs only with KVM", async () => await vms(n1) === 0 && await vms(n2) === 1);
    await assert.rejects(messages(ci.apps.rollback({ application, revision: 1n })), /must require KVM/);
    await messages(ci.apps.remove({ application }));
  });

  await t.step("a scope does not permit weaker containment", async () => {
    using ci = clientsOf(n2, shop);
    using bob = clientsOf(n2, tokens.operate);
    const request = { imageRef: "web:1", name: "shop-db", dryRun: true };
    const deploy = ({ apps }: Clients, fields: object) => {
      const services = [{ name: "web", template: { imageRef: "web:1", ...fields } }];
      return messages(apps.deploy({ application: { name: "shop", services }, dryRun: true }));
    };
    for (const [fields, message] of WEAKENING) {
      await deploy(bob, fields);
      await assert.rejects(deploy(ci, fields), { code: 7, message });
      await assert.rejects(ci.cluster.spawn(Object.assign({}, request, fields)), { code: 7, message });
    }
    const response = await fetch(`http://127.0.0.1:${n2.running.httpAddress.port}/spawn`, {
      method: "POST",
      headers: { "content-type": "application/json", authorization: `Bearer ${shop}` },
      body: JSON.stringify({ ...request, userns: "host" }),
    });
    assert.match(await response.text(), /Cannot use user namespace/);
    const contained = {
      capAdd: ["chown", "CAP_NET_ADMIN"],
      capDrop: ["ALL"],
      ulimits: [{ name: "rtprio" }, { name: "core", soft: 1n, hard: 1n }],
      runtime: { name: "runc" },
    };
    await deploy(ci, contained);
    await ci.cluster.spawn({ ...request, ...contained });
  });

  await t.step("calls that are over do not count as open", async () => {
    using ann = clientsOf(n2, tokens.read);
    for (let i = 0; i <= MAX_OPEN_CALLS; i++) await ann.apps.list({});
  });

  await t.step("a request that is held back until its token is removed has no effect", async () => {
    const { apiAddress, httpAddress } = n1.running;
    const spawn = "/cluster.services.api.ClusterService/Spawn";
    const json = new TextEncoder().encode('{"imageRef":"late:1"}');
    const proto = toBinary(VmSpawnRequestSchema, createMessage(VmSpawnRequestSchema, { imageRef: "late:1" }));
    const ways = [
      { port: apiAddress.port, path: spawn, type: "json", body: json },
      { port: apiAddress.port, path: spawn, type: "proto", body: proto },
      { port: httpAddress.port, path: "/spawn", type: "json", body: json },
    ];
    const token = await create("late", "operate");
    const begin = () => Promise.all(ways.map((way) => beginRequest({ ...way, token })));
    const statuses = (requests: (() => Promise<string>)[]) => Promise.all(requests.map((end) => end()));
    assert.deepEqual(await statuses(await begin()), ["200", "200", "200"]);
    const held = await begin();
    await local.tokens.remove({ name: "late" });
    // An empty status means that the agent has reset the connection.
    for (const status of await statuses(held)) assert.match(status, /^(401)?$/);
    const { states } = await local.cluster.list({});
    const late = states.flatMap(({ workloads }) => workloads).filter((each) =>
      each.sourceRequest?.imageRef.includes("late")
    );
    assert.equal(late.length, ways.length);
  });

  await t.step("a removed token ends its open calls and is refused everywhere", async () => {
    using bob = clientsOf(n2, tokens.operate);
    const attached = Promise.withResolvers<void>();
    const session = (async () => {
      for await (const _ of bob.workloads.attach(endless("blog"))) attached.resolve();
    })();
    await Promise.race([attached.promise, session]);
    await local.tokens.remove({ name: "bob" });
    await assert.rejects(session);
    for (const node of [n1, n2]) assert.equal(await statusOf(node, "/list", tokens.operate), 401);
    assert.equal(await statusOf(n2, "/list", tokens.read), 200);
  });
});

/** Sends the head of a request, and waits until the agent has it. Returns a function that sends the body and returns the status. */
async function beginRequest(
  { port, path, type, body, token }: {
    port: number;
    path: string;
    type: string;
    body: Uint8Array;
    token: string;
  },
): Promise<() => Promise<string>> {
  const socket = net.connect(port, "127.0.0.1");
  let answer = "";
  socket.on("data", (bytes) => answer += bytes);
  socket.on("error", () => {}); // the answer so far is the result
  const closed = new Promise((resolve) => socket.once("close", resolve));
  socket.write(
    `POST ${path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer ${token}\r\nExpect: 100-continue\r\n` +
      `Connection: close\r\nContent-Type: application/${type}\r\nContent-Length: ${body.length}\r\n\r\n`,
  );
  await once(socket, "data");
  return async () => {
    socket.write(body);
    await closed;
    return /^HTTP\/1\.1 ([2-5]\d\d)/m.exec(answer)?.[1] ?? "";
  };
}

/** Starts to attach, and sends nothing else. */
async function* endless(id: string) {
  yield { request: { case: "start" as const, value: { id } } };
  await new Promise(() => {});
}

async function* archiveFor(id: string) {
  yield await Promise.resolve({ request: { case: "start" as const, value: { id, path: "/data" } } });
  for (const text of ["arch", "ive"]) {
    yield { request: { case: "data" as const, value: new TextEncoder().encode(text) } };
  }
}

async function* execOf(id: string) {
  yield await Promise.resolve({ request: { case: "start" as const, value: { id, args: ["echo", "hi"] } } });
}
