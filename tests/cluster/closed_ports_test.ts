import assert from "node:assert/strict";
import { FIREWALL_POLL_MS } from "../../agent/network/ports/access/mod.ts";
import { PortAccessRecords } from "../../agent/network/ports/access/records.ts";
import { PortAccessRecorder } from "../../agent/network/ports/access/recorder.ts";
import { FakePortForwarding } from "../../agent/network/ports/testing.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { parseIptables } from "../../runtime/network/foreign_firewalls/iptables_listing.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { fake } from "../support/fake.ts";
import { until } from "../support/until.ts";
import { clientOf, fakeMachine, startNodes, untilRecordsAgree } from "./nodes.ts";

const INTERFACES = [{ name: "eth0", address: "192.168.7.5", cidr: "192.168.7.5/24" }];
const PUBLISH = [
  { hostPort: 5432, port: 80, protocol: "tcp" },
  { hostPort: 5353, port: 53, protocol: "udp" },
];
const BOTH = ["5353/udp", "5432/tcp"];

Deno.test("a port that its service's node closes stays closed on all nodes", async (t) => {
  using stack = new DisposableStack();
  const { networkInterfaces } = Deno;
  stack.defer(() => Deno.networkInterfaces = networkInterfaces);
  Deno.networkInterfaces = () => fake<Deno.NetworkInterfaceInfo[]>(INTERFACES);
  /** The nodes whose firewalls admit only the LAN. */
  const closing = new Set(["n1"]);
  const kernels = { n1: new FakePortForwarding(), n2: new FakePortForwarding() };
  const firewallOf = (name: string) => {
    const rules = closing.has(name)
      ? "-A INPUT ! -s 192.168.0.0/16 -p tcp --dport 5000:6000 -j DROP\n-A INPUT ! -s 192.168.0.0/16 -p udp --dport 5353 -j DROP\n"
      : "";
    const chains = parseIptables(`*filter\n:INPUT ACCEPT [0:0]\n${rules}COMMIT\n`, {
      tool: "iptables-nft",
      family: "ip",
    });
    return Promise.resolve({ chains, nftablesConf: "", uplinks: ["eth0"] });
  };
  await using cluster = await startNodes(["n1", "n2"], (name) => ({
    config: { proxyBindHosts: ["::"] },
    parts: {
      networks: {
        ...fakeMachine().networks,
        ports: kernels[name as "n1"],
        readFirewall: () => firewallOf(name),
      },
    },
  }));
  const [n1, n2] = cluster.nodes;
  for (const { engine } of cluster.nodes) engine.onExec = withoutShell();
  const apps = clientOf(n1, AppService);
  const cli = async (...args: string[]) => {
    const { code, out, err } = await runCli([...args, "--api", `127.0.0.1:${n1.running.apiAddress.port}`]);
    assert.equal(code, 0, out + err);
  };
  const up = (
    fields: Partial<Pick<VmSpawnRequest, "env" | "publicPorts" | "ports" | "ownPorts">> = {},
    closedPorts?: string[],
  ) => {
    const template = {
      imageRef: "db:1",
      memory: 64,
      health: { test: ["CMD", "true"] },
      publish: PUBLISH,
      ...fields,
    };
    const application = { name: "shop", services: [{ name: "db", template }] };
    return Array.fromAsync(apps.deploy({ application, takeOver: closedPorts && { closedPorts } }));
  };
  const closedOn = (name: "n1" | "n2") =>
    (kernels[name].history.at(-1)?.closed ?? []).map(({ hostPort, protocol }) => `${hostPort}/${protocol}`)
      .sort();
  const untilClosed = async (expected: { n1: string[]; n2: string[] }) => {
    await untilRecordsAgree(cluster.nodes);
    const state = () => JSON.stringify({ n1: closedOn("n1"), n2: closedOn("n2") });
    await until(
      () => `the nodes close other ports than ${state()}`,
      () => state() === JSON.stringify(expected),
    );
  };
  const findings = async () =>
    (await clientOf(n1, LossService).check({ application: "shop" })).findings
      .filter(({ topic }) => ["closed", "firewall"].includes(topic))
      .map(({ status, topic, text, remedy }) => `${status} ${topic}: ${text}. ${remedy}`).join("\n");
  const replicaIds = () => n1.running.cluster.core.replicas("shop").map(({ workload }) => workload.id);

  await t.step(
    "the first start closes it on the other node, and check gives no advice to open it",
    async () => {
      await cli("node", "cordon", "n2");
      await up();
      await cli("node", "uncordon", "n2");
      await untilClosed({ n1: [], n2: BOTH });
      const text = await findings();
      assert.match(text, /^ok closed: port 5432 of db is closed to public addresses on all nodes, .* of n1/m);
      assert.doesNotMatch(text, /^warning/m);
    },
  );

  await t.step("a move and a later deployment on an open node change nothing", async () => {
    await cli("move", "shop/db", "--to", "n2");
    await cli("node", "cordon", "n1");
    await up({ env: ["A=1"] });
    await untilClosed({ n1: [], n2: BOTH });
  });

  await t.step(
    "a port that is declared public opens without a restart, and no rollback opens it",
    async () => {
      const before = replicaIds();
      await up({ env: ["A=1"], publicPorts: ["5432"] });
      await untilClosed({ n1: [], n2: ["5353/udp"] });
      assert.deepEqual(replicaIds(), before);
      closing.add("n2");
      await up({ env: ["A=1"] });
      closing.delete("n2");
      await untilClosed({ n1: ["5432/tcp"], n2: [] });
      await cli("rollback", "shop", "--yes");
      await untilClosed({ n1: ["5432/tcp"], n2: [] });
    },
  );

  await t.step("opening the firewall and deploying opens it", async () => {
    closing.clear();
    await up({ env: ["A=1"] });
    await untilClosed({ n1: [], n2: [] });
    assert.equal(await findings(), "");
  });

  await t.step(
    "a later closure reaches the other node without a deployment, but an opening does not",
    async () => {
      closing.add("n2");
      await until("n1 closes the ports", () => closedOn("n1").length === 2, 4 * FIREWALL_POLL_MS);
      closing.clear();
      await untilClosed({ n1: BOTH, n2: [] });
      await up({ env: ["A=1"] });
      await untilClosed({ n1: [], n2: [] });
    },
  );

  await t.step("the upgrade records deployed ports, and check names them until a deployment", async () => {
    closing.add("n2");
    assert.match(await findings(), /^warning closed: the firewall of n2 closes port 5432 .* "hypercore up"/m);
    const records = new PortAccessRecords(n1.running.records);
    await records.removeWhere(() => true);
    const { core } = n1.running.cluster;
    await new PortAccessRecorder({
      nodeId: n1.identity.nodeId,
      records,
      core,
      nowMs: Date.now,
      firewalls: fake({}),
    })
      .recordUpgrade();
    await untilClosed({ n1: BOTH, n2: [] });
    assert.match(
      await findings(),
      /^warning closed: port 5432 .* could reach it through n1\. .*public: true/m,
    );
    await up({ env: ["A=1"] });
    assert.doesNotMatch(await findings(), /^warning/m);
  });

  await t.step("a standalone workload's port is closed too, unless it is declared public", async () => {
    await cli("remove", "shop", "--purge", "--yes");
    await cli("spawn", "db:1", "--name", "a", "--mem", "64", "--publish", "5001:80");
    await cli("spawn", "db:1", "--name", "b", "--mem", "64", "--publish", "5002:80", "--public");
    await cli("spawn", "db:1", "--name", "c", "--mem", "64", "--ports", "5003:80");
    await untilClosed({ n1: ["5001/tcp"], n2: [] });
    assert.deepEqual(new PortAccessRecords(n2.running.records).list().map(({ owner }) => owner), ["a", "b"]);
    await cli("stop", "a");
    await untilClosed({ n1: [], n2: [] });
  });

  await t.step("what Docker's rules closed stays closed, also on the proxy's exclusive port", async () => {
    closing.clear();
    await cli("node", "uncordon", "n1");
    const fields = { ports: { 5080: 80 }, ownPorts: [5080] };
    const closed = ["5080/tcp", "5432/tcp"];
    await up(fields, ["5080", "5432"]);
    await untilClosed({ n1: closed, n2: closed });
    await up(fields);
    await untilClosed({ n1: closed, n2: closed });
  });
});
