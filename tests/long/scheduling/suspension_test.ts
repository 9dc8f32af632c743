import assert from "node:assert/strict";
import { createClient } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-node";
import type { DescService } from "@bufbuild/protobuf";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ScheduleService } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { SecretService } from "../../../proto/gen/hypercore/v1/secret_pb.ts";
import { TokenService } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { until } from "../../support/until.ts";
import { ImageRecords } from "../../../agent/storage/images/image_records.ts";
import { savedRecords } from "../../../agent/operations/offsite/saved_records.ts";
import { ScheduleRecords } from "../../../agent/scheduling/cron/schedule_records.ts";
import { isolate, startNodes, type TestNode } from "../../cluster/nodes.ts";

const LOCAL = "the-token-of-this-test";
const IMAGE = "docker.io/library/shop:1";
const DIGEST = `sha256:${"a".repeat(64)}`;

function clientOf<S extends DescService>({ running }: TestNode, service: S, token = LOCAL) {
  return createClient(
    service,
    createConnectTransport({
      baseUrl: `http://127.0.0.1:${running.apiAddress.port}`,
      httpVersion: "2",
      interceptors: [(next) => (request) => {
        request.header.set("authorization", `Bearer ${token}`);
        return next(request);
      }],
    }),
  );
}

Deno.test("what a revoked founder wrote waits for an operator, but its application fails over", async (t) => {
  await using stack = new AsyncDisposableStack();
  const options = { isEnrolled: true, cluster: { key: new Uint8Array(32) }, parts: { token: LOCAL } };
  const { nodes: [n1] } = stack.use(await startNodes(["n1"], () => options));
  n1.engine.onExec = withoutShell();
  const tokenOf = async (name: string) =>
    (await clientOf(n1, TokenService).create({ name, role: "admin" })).token;
  const [ann, ci, planted] = [await tokenOf("ann"), await tokenOf("ci"), await tokenOf("planted")];
  await new ImageRecords(n1.running.records).put({
    name: IMAGE,
    digest: DIGEST,
    nodeId: n1.identity.nodeId,
    nodeName: "n1",
  });
  await clientOf(n1, SecretService).set({ name: "db", value: new TextEncoder().encode("s3cret") });
  const { id: schedule } = await clientOf(n1, ScheduleService).create({
    cron: "0 0 29 2 *",
    request: { imageRef: "job:1" },
  });
  const template = {
    imageRef: "shop:1",
    memory: 64,
    health: { test: ["CMD", "true"] },
    secretEnv: { PASSWORD: "db" },
  };
  await Array.fromAsync(
    clientOf(n1, AppService).deploy({ application: { name: "shop", services: [{ name: "web", template }] } }),
  );

  const { token: joinToken, address } = await clientOf(n1, ClusterAdminService).createJoinToken({
    ttlMs: 600_000n,
    uses: 2,
  });
  const join = async (name: string) => {
    const cluster = { ...options.cluster, joinToken, joins: [address] };
    const { nodes: [node] } = stack.use(await startNodes([name], () => ({ ...options, cluster })));
    node.engine.onExec = withoutShell();
    return node;
  };
  const [n2, n3] = [await join("n2"), await join("n3")];
  const agree = (nodes: TestNode[]) =>
    until(
      "all have the same records",
      () => new Set(nodes.map(({ running }) => running.records.table.digest)).size === 1,
    );
  await agree([n1, n2, n3]);
  await until(
    "all know the replica",
    () => [n2, n3].every(({ running }) => running.cluster.core.list().length === 1),
  );
  const accepts = (token: string) =>
    clientOf(n3, TokenService, token).list({}).then(() => true, (error) => {
      assert.match(error.message, /Cannot accept the API token/);
      return false;
    });
  const spawn = () => clientOf(n3, ClusterService).spawn({ imageRef: "shop:1", memory: 64, dryRun: true });
  const schedules = () => new ScheduleRecords(n3.running.records).list().map(({ id }) => id);
  const warnings = async () =>
    (await clientOf(n3, LossService).check({})).findings.filter(({ topic }) => topic === "suspended").length;
  const admin = clientOf(n3, ClusterAdminService);
  const subjects = ({ unconfirmed }: { unconfirmed: { subject: string; suspended: boolean }[] }) =>
    unconfirmed.map(({ subject, suspended }) => suspended ? `${subject} suspended` : subject);

  await t.step("before the revocation all of it works", async () => {
    assert.deepEqual(await Promise.all([ann, ci, planted].map(accepts)), [true, true, true]);
    await spawn();
    assert.deepEqual([schedules(), await warnings(), subjects(await admin.review({}))], [[schedule], 0, []]);
  });

  await t.step("tokens, image names and schedules are listed and suspended on all nodes", async () => {
    isolate(n1, [n2, n3]);
    const revoked = await clientOf(n2, ClusterAdminService, ann).revoke({ node: "n1" });
    const expected = [
      ...["api-token/ci", "api-token/planted", `image/${IMAGE}`, `schedule/${schedule}`].map((each) =>
        `${each} suspended`
      ),
      ...["app/shop", "certificate/api-key", "secret/db"],
    ];
    assert.deepEqual(subjects(revoked), expected);
    assert.equal(revoked.unconfirmed[2].detail, DIGEST);
    await agree([n2, n3]);
    assert.deepEqual(subjects(await admin.review({ node: "n1" })), expected);
    assert.deepEqual(await Promise.all([ann, ci, planted].map(accepts)), [true, false, false]);
    await assert.rejects(spawn(), /Cannot use image "shop:1": its name is quarantined/);
    assert.deepEqual([schedules(), await warnings()], [[], 1]);
    const saved = savedRecords(n3.running.records).map(({ key }) => key);
    assert.deepEqual(
      saved.filter((key) => /^(api-token|schedule)\//.test(key)),
      ["api-token/ann"],
      "in an offsite backup",
    );
  });

  await t.step("the application fails over with its digest and its secret", async () => {
    const { nodeName, workload: { id, sourceRequest } } = await until(
      "it runs on a member",
      () =>
        n2.running.cluster.core.list().find(({ isLive, workload }) =>
          isLive && workload.status === "running"
        ),
    );
    assert.equal(sourceRequest!.imageDigest, DIGEST);
    assert.match(JSON.stringify(await (nodeName === "n2" ? n2 : n3).engine.spec(id)), /PASSWORD=s3cret/);
  });

  await t.step("an operator discards some and confirms the rest", async () => {
    await assert.rejects(admin.confirm({ node: "n2" }), /no revoked node has this name or id/);
    await assert.rejects(
      admin.confirm({ node: "n1", subjects: ["api-token/ci", "api-token/typo"] }),
      /does not list it/,
    );
    await assert.rejects(
      admin.discard({ node: "n1", subjects: ["api-token/ci", "secret/db"] }),
      /it is not quarantined/,
    );
    await admin.discard({ node: "n1", subjects: ["api-token/planted"] });
    assert.equal(await accepts(ci), false);
    await admin.confirm({ node: "n1" });
    assert.deepEqual(await Promise.all([ci, planted].map(accepts)), [true, false]);
    await spawn();
    assert.deepEqual([schedules(), await warnings()], [[schedule], 0]);
    await agree([n2, n3]);
    assert.deepEqual(subjects(await clientOf(n2, ClusterAdminService).review({})), []);
  });
});

Deno.test("what a node writes during its revocation is signed again, and so not dropped", async () => {
  const options = { isEnrolled: true, cluster: { key: new Uint8Array(32) } };
  await using cluster = await startNodes(["n1", "n2"], () => options);
  const [n1, n2] = cluster.nodes;
  const { records } = n1.running;
  const put = records.put.bind(records);
  records.put = async (key, ...rest) => {
    if (key.startsWith("denied/")) {
      await n2.running.records.put("secret/late", Uint8Array.of(1), { isSecret: true });
      await until("n1 has the record", () => records.get("secret/late"));
    }
    return await put(key, ...rest);
  };
  await n1.call("hypercore.v1.ClusterAdminService/Revoke", { node: "n2" });
  assert.equal(records.get("secret/late")?.version.writer, n1.identity.nodeId);
});
