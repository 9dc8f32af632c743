import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ProbeTargetsSchema } from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { parseIptables } from "../../../runtime/network/foreign_firewalls/iptables_listing.ts";
import type { PortState, PortTarget, ProbeSettings } from "../../../runtime/network/probe/port_prober.ts";
import { fake } from "../../../tests/support/fake.ts";
import { until } from "../../../tests/support/until.ts";
import { MAX_COMPARED_PORTS, MAX_SENDING, OwnNetwork, type OwnNetworkOptions } from "./own_network.ts";
import { MAX_PROBED_PORTS } from "./probe_targets.ts";

const NAME_SERVER = "192.0.2.53";
const OWN = [create(ProbeTargetsSchema, { nodeId: "n1" })];
const { signal } = new AbortController();

/** Returns a node whose probes get these answers, and the number of its probe networks: created ones, and those that exist. */
function nodeWith(
  probe: (target: PortTarget, settings: ProbeSettings) => PortState | Promise<PortState>,
  ownTcpPorts: {
    hostPort: number;
    containerPort: number;
    targets: { address: string; canSleep?: boolean }[];
  }[] = [],
) {
  const count = { created: 0, open: 0 };
  const attachProbe = () => {
    count.created++, count.open++;
    const addresses = { address: "10.9.0.2", gateway: "10.9.0.1", virtualAddress: "10.127.0.1" };
    return Promise.resolve({
      ...addresses,
      netnsPath: "probe",
      [Symbol.asyncDispose]: () => Promise.resolve(void count.open--),
    });
  };
  const node = new OwnNetwork(fake<OwnNetworkOptions>({
    nodeId: "n1",
    // The machine lacks this address, so no port is opened for mirrors.
    config: { dns: [NAME_SERVER], cluster: { bind: { host: "192.0.2.1" } } },
    membership: { self: { address: { host: "192.0.2.1" } } },
    attachments: { attachProbe },
    nameServer: { answerProbe: () => new DisposableStack() },
    ports: { ownTcpPorts },
    prober: {
      probe: (target, settings = {}) => Promise.resolve(probe(target, settings)),
      within: <T>() => new DisposableStack() as T,
    },
  }));
  return { node, count };
}

Deno.test("concurrent checks share one network, and only a few send at a time", async () => {
  const answer = Promise.withResolvers<PortState>();
  let sending = 0;
  const { node, count } = nodeWith(({ host }) => (sending += Number(host === "10.127.0.1"), answer.promise));
  const checks = Array.from({ length: 3 * MAX_SENDING }, async () => {
    await using _ = await node.open();
    await node.send(OWN, signal);
  });
  await until("some send", () => sending >= MAX_SENDING);
  assert.equal(sending, MAX_SENDING);
  answer.resolve("open");
  await Promise.all(checks);
  assert.deepEqual([sending, count], [checks.length, { created: 1, open: 0 }]);
});

Deno.test("only a few published ports are probed, whose workloads answer and never sleep", async () => {
  const tried: number[] = [];
  const ports = Array.from({ length: 3 * MAX_PROBED_PORTS }, (_, at) => (
    { hostPort: 8000 + at, containerPort: at, targets: [{ address: "10.9.0.3", canSleep: at === 0 }] }
  ));
  // The first does not listen, and the second is closed by `ingress_ports`.
  const { node } = nodeWith(
    ({ port }) => (tried.push(port), port === 1 ? "refused" : port === 2 ? "silent" : "open"),
    ports,
  );
  await using open = await node.open();
  assert.deepEqual([tried, open.targets.publishedPorts], [[1, 2, 3, 4], [8003, 8004]]);
});

Deno.test("a firewall is compared with a limited number of published ports", async () => {
  const chains = parseIptables("*filter\n:INPUT DROP [0:0]\nCOMMIT\n", {
    tool: "iptables-nft",
    family: "ip",
  });
  const node = new OwnNetwork(fake<OwnNetworkOptions>({
    config: { dns: [NAME_SERVER], proxyBindHosts: ["0.0.0.0"] },
    membership: { self: { address: { host: "192.0.2.1" } }, members: () => new Map() },
    networks: { gateway: "10.9.0.1", readFirewall: () => Promise.resolve({ chains, nftablesConf: "" }) },
  }));
  const published = Array.from({ length: MAX_COMPARED_PORTS + 1 }, (_, at) => (
    { protocol: "tcp", port: 9000 + 2 * at, lastPort: 9000 + 2 * at } as const
  ));
  const blocks = await node.blocks({ peerIds: [], published, isQuick: true });
  const ports = blocks.filter(({ need }) => need === "published").map(({ port }) => port);
  assert.equal(new Set(ports).size, MAX_COMPARED_PORTS);
});

Deno.test("a name server counts as blocked only if it is silent, or answers only the node", async () => {
  const failed = async (own: PortState, inside: PortState) => {
    const { node } = nodeWith(({ host }, { netnsPath }) =>
      host !== NAME_SERVER ? "open" : netnsPath ? inside : own
    );
    return (await node.send(OWN, signal)).filter(({ hasPassed }) => !hasPassed).map(({ need }) => need)
      .join();
  };
  assert.equal(await failed("silent", "silent"), "resolver");
  assert.equal(await failed("open", "silent"), "outside");
  for (
    const [own, inside] of [
      ["open", "open"],
      ["open", "unroutable"],
      ["unroutable", "silent"],
      ["refused", "refused"],
    ] as const
  ) {
    assert.equal(await failed(own, inside), "");
  }
});
