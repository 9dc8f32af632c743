import assert from "node:assert/strict";
import { toBinary } from "@bufbuild/protobuf";
import { claimMessage } from "../../agent/cluster/subnets/subnet_records.ts";
import { SubnetRecordSchema } from "../../proto/gen/hypercore/v1/member_pb.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { openKeys } from "../../agent/node/keys.ts";
import { OwnSubnet } from "../../agent/cluster/subnets/own_subnet.ts";
import { formatHostPort } from "../../runtime/lib/hosts.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { until } from "../support/until.ts";
import { newJoinToken, startNodes, TEST_CONFIG, type TestNode, type TestNodeOptions } from "./nodes.ts";

const ADMIN = "hypercore.v1.ClusterAdminService";

const addressOf = ({ running }: TestNode) => formatHostPort(running.cluster.membership.self.address);
const notesOf = ({ running }: TestNode) =>
  running.cluster.events.after(0).events.flatMap(({ event }) => event?.case === "note" ? [event.value] : [])
    .join("\n");

function tempDir(undo: AsyncDisposableStack): string {
  return undo.adopt(
    Deno.makeTempDirSync({ prefix: "hc-subnet-" }),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
}

Deno.test("a node is enrolled only with a free subnet, and a revocation frees one", async () => {
  await using undo = new AsyncDisposableStack();
  const ownSubnet = await OwnSubnet.open(
    { ...TEST_CONFIG, dataDir: tempDir(undo) },
    { routes: ["10.3.0.0/24"] },
  );
  const options = {
    isEnrolled: true,
    config: { subnetPool: "10.1.0.0/22" },
    cluster: { key: new Uint8Array(32) },
    parts: { ownSubnet },
  };
  const [n1] = undo.use(await startNodes(["n1"], () => options)).nodes;
  assert.equal(n1.running.subnets.own, TEST_CONFIG.subnet);
  let joinToken = await newJoinToken(n1, { uses: 5 });
  const enrol = async (
    nodeName: string,
    { routes, subnetPool }: { routes?: string[]; subnetPool?: string } = {},
  ) => {
    const cluster = { ...TEST_CONFIG.cluster, joins: [addressOf(n1)], joinToken },
      identity = memoryIdentity();
    const config = { ...TEST_CONFIG, nodeName, subnetPool, insecure: false, dataDir: tempDir(undo), cluster };
    const { enrolment } = await openKeys(config, {
      identity,
      routes,
      log: silentLog,
      signal: n1.running.cluster.signal,
    });
    assert.equal(n1.running.subnets.of(identity.nodeId), enrolment!.subnet!.cidr);
    return enrolment!.subnet!.cidr;
  };
  const subnets = await Promise.all(["a", "b", "c", "d"].map((name) => enrol(name)));
  assert.deepEqual(subnets.toSorted(), [0, 1, 2, 3].map((n) => `10.1.${n}.0/24`));

  await assert.rejects(enrol("e"), /Cannot use subnet pool "10.1.0.0\/22": it has no free \/24 subnet/);
  await assert.rejects(
    enrol("e", { routes: ["10.0.0.0/8"] }),
    /overlaps this machine's route to 10.0.0.0\/8/,
  );
  await assert.rejects(
    enrol("e", { subnetPool: "10.3.0.0/16" }),
    /overlaps a member's route to 10.3.0.0\/24/,
  );
  assert.equal(n1.running.records.list("member/").length, 5);
  assert.match(
    await enrol("e", { subnetPool: "10.2.0.0/16" }),
    /^10\.2\./,
    "the refusals did not use the token",
  );

  await n1.call(`${ADMIN}/Revoke`, { node: "a" });
  joinToken = await newJoinToken(n1);
  assert.equal(await enrol("f"), subnets[0]);
});

Deno.test("without enrolment, nodes choose their subnets and resolve conflicts", async (test) => {
  await using undo = new AsyncDisposableStack();
  const start = async (name: string, options: TestNodeOptions) =>
    undo.use(await startNodes([name], () => options)).nodes[0];
  const restarts = new Set<string>();
  const machine = (name: string) => ({
    config: { dataDir: tempDir(undo) },
    parts: { identity: memoryIdentity(), restart: () => void restarts.add(name) },
  });
  // It is older than the cluster that it joins.
  const n3 = await start("n3", machine("n3"));
  const n1 = await start("n1", { ...machine("n1"), config: { subnetPool: "10.1.0.0/24" } });
  const second = { ...machine("n2"), cluster: { joins: [addressOf(n1)] } };
  let n2 = await start("n2", second);
  const known = (node: TestNode) => n1.running.subnets.of(node.identity.nodeId);

  await test.step("a node that did not know the pool moves into it", async () => {
    await until("n2 must restart", () => restarts.has("n2"));
    await n2[Symbol.asyncDispose]();
    n2 = await start("n2", second);
    await until("n1 knows its subnet", () => known(n2) === "10.1.0.0/24");
    assert.match(notesOf(n2), /restarted its workloads in subnet 10.1.0.0\/24 .*the cluster's pool is/);
  });
  await test.step("a node restores its claim if another one has damaged it", async () => {
    await n1.running.records.put(`subnet/${n2.identity.nodeId}`, new Uint8Array([255]));
    assert.equal(known(n2), undefined);
    await until("it is back", () => known(n2) === "10.1.0.0/24");
  });
  await test.step("a running node that joins loses, and reports an exhausted pool", async () => {
    await n3.call(`${ADMIN}/Join`, { addresses: [addressOf(n1)] });
    await until("n3 says so", () => /has no free \/24 subnet/.test(notesOf(n3)));
    assert.deepEqual([known(n1), known(n3)], [TEST_CONFIG.subnet, undefined]);
    assert.equal(n3.running.subnets.of(n1.identity.nodeId), undefined);
  });
  await test.step("the subnet of a forgotten node becomes free", async () => {
    await n2[Symbol.asyncDispose]();
    await until("n2 is gone", () => n1.running.cluster.membership.named("n2")?.status !== "alive");
    await n1.call(`${ADMIN}/ForceLeave`, { node: "n2", prune: true });
    await until("n3 must restart", () => restarts.has("n3"));
    assert(!restarts.has("n1"));
  });
});

for (const isEnrolled of [true, false]) {
  Deno.test(`a node takes the ranges that the first one chose, ${isEnrolled ? "with" : "without"} enrolment`, async () => {
    await using undo = new AsyncDisposableStack();
    const config = { ...TEST_CONFIG, subnet: undefined, dataDir: tempDir(undo) };
    const ownSubnet = await OwnSubnet.open(config, { routes: [], wideRoutes: ["10.0.0.0/8"] });
    const first = {
      isEnrolled,
      cluster: isEnrolled ? { key: new Uint8Array(32) } : {},
      parts: { ownSubnet },
    };
    const [n1] = undo.use(await startNodes(["n1"], () => first)).nodes;
    const joins = [addressOf(n1)], joinToken = isEnrolled ? await newJoinToken(n1) : undefined;
    const second = {
      ...config,
      dataDir: tempDir(undo),
      insecure: !isEnrolled,
      cluster: { ...config.cluster, joins, joinToken },
    };
    let assigned;
    if (isEnrolled) {
      const { signal } = n1.running.cluster;
      assigned =
        (await openKeys(second, { identity: memoryIdentity(), log: silentLog, signal })).enrolment!.subnet;
    }
    const own = await OwnSubnet.open(second, { routes: [], assigned });
    if (!isEnrolled) {
      undo.use(
        await startNodes(["n2"], () => ({ cluster: { joins }, parts: { ownSubnet: own, restart() {} } })),
      );
    }
    await until("it has them", () => own.stored.virtualNetwork === "172.27.0.0/16");
    assert.match(own.stored.cidr, /^172\.2[89]\./);
    await until("the pool is the cluster's", () => n1.running.records.get("pool/subnets"));
  });
}

Deno.test("further subnets are known to all, and yield to a first one", async () => {
  await using undo = new AsyncDisposableStack();
  const config = { ...TEST_CONFIG, subnetPool: "10.1.0.0/22" }, restarts = new Set<string>();
  const ownSubnet = await OwnSubnet.open({ ...config, dataDir: tempDir(undo) }, { routes: [] });
  const [n1, n2] = undo.use(
    await startNodes(["n1", "n2"], (name) => ({
      config: { subnetPool: config.subnetPool },
      parts: { restart: () => void restarts.add(name), ...name === "n1" && { ownSubnet } },
    })),
  ).nodes;
  const { subnets } = n1.running, { nodeId } = n1.identity;
  const further = await subnets.claimFurther(), address = further.replace("0/24", "9");
  await until("n2 knows it", () => n2.running.subnets.isAddressOf(nodeId, address));
  assert.deepEqual([address, further].map((each) => subnets.isAddressOf(nodeId, each)), [true, false]);
  assert.equal(subnets.isAddressOf(n2.identity.nodeId, address), false);

  const claim = claimMessage({ cidr: further, sinceMs: Date.now() });
  await n2.running.records.put("subnet/another", toBinary(SubnetRecordSchema, claim));
  await until("n1 must restart", () => restarts.has("n1"));
  const { cidr, further: kept, former } = ownSubnet.stored;
  assert.deepEqual([cidr, kept, former?.further?.[0].cidr], [subnets.own, undefined, further]);
});
