import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { until } from "../../../tests/support/until.ts";
import type { PortTable, ServedPort } from "../../cluster/core/routing/route_set.ts";
import type { Route } from "../../proxy/mod.ts";
import { MAX_RELAYED_RANGE } from "../../spec/limits.ts";
import { withoutCluster } from "../../cluster/core/routing/route_set.ts";
import { hostPortsOf } from "../../proxy/routing/route_groups.ts";
import { RouteSync } from "../../workloads/routes.ts";
import { tcpPort } from "../../spec/ports.ts";
import { FakeProxy } from "../../workloads/testing.ts";
import { agentPorts, mirrorHost, portNumbers, type PortSettings } from "../../spec/host/agent_ports.ts";
import { PublishedPorts } from "./mod.ts";
import { FakePortForwarding, PORT_SETTINGS } from "./testing.ts";

const LAN = "192.0.2.1";
const FAR = { id: "far", nodeId: "n2", address: "10.48.1.2", isLocal: false },
  NEAR = { id: "near", nodeId: "n1", address: "10.48.0.2", isLocal: true };

function port(fields: Partial<ServedPort> = {}): ServedPort {
  return { protocol: "tcp", hostPort: 8080, containerPort: 80, count: 1, targets: [FAR], ...fields };
}

function node(settings: Partial<PortSettings> = {}, hopPort?: number) {
  const proxy = new FakeProxy(), kernel = new FakePortForwarding();
  const ports = new PublishedPorts({
    proxy,
    kernel,
    nodeSubnets: () => [],
    isAddressOf: (_, address) => address.startsWith("10.48.1."),
    bindHosts: ["::"],
    agentPorts: () => agentPorts({ ...PORT_SETTINGS, ...settings }, hopPort),
    interfaces: () => [
      { name: "lo", address: "::1" },
      { name: "hc-tunnel", address: "10.48.0.1" },
      { name: "eth0", address: LAN },
    ],
  });
  return {
    ports,
    kernel,
    apply: (served: PortTable["served"], more: Partial<PortTable> = {}) =>
      ports.apply({ served, publishers: [], httpPorts: new Set(), workloads: [], ...more }),
    forwarded: () => kernel.history.at(-1)!.forwarded,
    relayed: () => proxy.relays.published.map(({ hostPort, hosts = "*" }) => `${hosts}:${hostPort}`),
  };
}

Deno.test("a port leads to this node's replicas, and only without them to other nodes", async () => {
  const { apply, forwarded } = node();
  const served = [
    port({ targets: [FAR, NEAR, { id: "liar", nodeId: "n2", address: "10.48.0.3", isLocal: false }] }),
  ];
  await apply(served, { publishers: [{ ...NEAR, published: served }] });
  assert.deepEqual(forwarded()[0].targets, [NEAR.address]);
  await apply(served);
  assert.deepEqual(forwarded()[0].targets, [FAR.address]);
});

Deno.test("the kernel gets IPv6 clients only for this node's replicas", async () => {
  const { apply, kernel } = node();
  const served = [
    port({ targets: [NEAR] }),
    port({ hostPort: 81, hostAddress: "2001:db8::1" }),
    port({ hostPort: 82, targets: [NEAR], hasProxyProtocol: true }),
    port({ hostPort: 83, hostAddress: LAN }),
    port({ hostPort: 84, hostAddress: "::1" }),
    port({ hostPort: 20_000, count: MAX_RELAYED_RANGE + 1, targets: [NEAR] }),
  ];
  await apply(served, { publishers: [{ ...NEAR, published: served }] });
  assert.deepEqual(
    kernel.history[0].forwardedIpv6!.map((
      { hostPort, hosts, targets, hasNoRelay },
    ) => [hostPort, hosts, targets, hasNoRelay]),
    [
      [8080, undefined, [NEAR.address], false],
      [81, ["2001:db8::1"], [], false],
      [82, undefined, [], false],
      [20_000, undefined, [NEAR.address], true],
    ],
  );
});

Deno.test("the kernel's ports stay at an agent's start and end, and without a change", async () => {
  const { apply, kernel, ports } = node(), served = [port()];
  for (const each of [undefined, served, served]) await apply(each);
  ports[Symbol.dispose]();
  await apply([]);
  assert.equal(kernel.history.length, 1);
});

Deno.test("loopback and the PROXY protocol are only relayed, long ranges only forwarded", async () => {
  const { apply, forwarded, relayed } = node();
  await apply([
    port({ hostPort: 1, count: 2, hostAddress: "127.0.0.1" }),
    port({ hostPort: 3, hasProxyProtocol: true }),
    port({ hostPort: 4, hostAddress: "192.0.2.2" }),
    port({ hostPort: 100, count: MAX_RELAYED_RANGE + 1 }),
  ]);
  assert.deepEqual(relayed(), ["127.0.0.1:1", "127.0.0.1:2", "*:3"]);
  assert.deepEqual(forwarded().filter(({ targets }) => targets.length > 0).map(({ hostPort }) => hostPort), [
    4,
    100,
  ]);
});

Deno.test("ports 53 and 8000 leave loopback to resolvers and the API", async () => {
  const { apply, kernel, ports, relayed } = node();
  kernel.sockets = [{ protocol: "udp", address: "127.0.0.53", port: 53 }];
  assert.deepEqual(await apply([port({ hostPort: 53, protocol: "udp" }), port({ hostPort: 8000 })]), []);
  assert.deepEqual(relayed(), [`${LAN}:53`, `${LAN}:8000`]);
  await assert.rejects(
    ports.check([port({ hostPort: 8000, hostAddress: "127.0.0.1" })]),
    /the agent itself reserves 8000 for its API on all loopback addresses/,
  );
});

Deno.test("the agent and other programs keep their ports, also within a range", async () => {
  const { apply, forwarded, kernel, ports } = node();
  kernel.sockets = [{ protocol: "udp", port: 7500, program: "dnsmasq" }];
  await assert.rejects(
    ports.check([port({ hostPort: 7500, protocol: "udp" })]),
    /"7500\/udp": .* another program \(dnsmasq\)/,
  );
  await ports.check([port({ hostPort: 7500 })]);
  const served = [port({ hostPort: 7000, count: 1000, protocol: "udp" })];
  await apply(served);
  assert.deepEqual(forwarded()[0].except, [7946, 7947, 7500]);
  kernel.sockets = [];
  await until("the free port is opened", async () => (await apply(served)).length === 2);
  assert.deepEqual(forwarded()[0].except, [7946, 7947]);
});

Deno.test("the API's port is reserved on all loopback addresses, wherever the API listens", async () => {
  for (const host of ["127.0.0.1", "localhost", "::1", LAN, "0.0.0.0"]) {
    for (const hostAddress of ["::1", "127.0.0.1", "127.0.1.1"]) {
      const { apply, ports, relayed } = node({ grpcBindAddr: { host, port: 8000 } });
      const served = [port({ hostAddress, hostPort: 7999, count: 4 })];
      await assert.rejects(ports.check(served), /"8000\/tcp": the agent itself/);
      await apply(served);
      assert.deepEqual(relayed(), [`${hostAddress}:7999`, `${hostAddress}:8002`]);
    }
  }
});

Deno.test("the API keeps its port under any spelling of its address", async () => {
  for (const [host, hostAddress] of [["n1.example", LAN], ["fd00:0::1", "fd00::1"]]) {
    const { ports } = node({ grpcBindAddr: { host, port: 8000 } });
    await assert.rejects(ports.check([port({ hostAddress, hostPort: 8000 })]), /the agent itself/);
  }
});

Deno.test("no range takes the ports of mirrors, or a hop port other than the default", async () => {
  const { apply, forwarded, ports } = node({}, 40_100);
  const served = [port({ hostPort: 7000, count: 801 }), port({ hostPort: 40_000, count: 500 })];
  await assert.rejects(ports.check(served), /"7700\/tcp": .* 7700-7744 for the mirrors of volumes/);
  await ports.check([
    port({ hostPort: 7777, protocol: "udp" }),
    ...[7699, 7777, 7878].map((hostPort) => port({ hostPort })),
    port({ hostPort: 7900 }),
  ]);
  // Three ranges of the mirrors, and the hop port.
  assert.equal((await apply(served)).length, 4);
  const ofMirrors = portNumbers({ hostPort: 7700, count: 101 }).filter((each) =>
    ![7745, 7777].includes(each)
  );
  assert.deepEqual(forwarded().map(({ except }) => except), [ofMirrors, [40_100]]);
});

Deno.test("the HTTP proxy opens none of the agent's ports for a workload of another node", async () => {
  const opened: number[] = [];
  await using sync = new RouteSync({
    proxy: {
      update(changes, { closedPorts = [] } = {}) {
        opened.push(...changes.values().flatMap(hostPortsOf).filter((port) => !closedPorts.includes(port)));
        return Promise.resolve([]);
      },
    },
    ports: node().ports,
    routes: () => withoutCluster({ routes: [80, 7800, 8000].map((hostPort) => ({ hostPort }) as Route) }),
    setTimer: () => () => {},
    log: silentLog,
  });
  assert.deepEqual((await sync.sync()).map(({ hostPort }) => hostPort), [7800, 8000]);
  assert.deepEqual(opened, [80]);
});

Deno.test("mirrors listen only on the announced address, if the machine has it", () => {
  const hosts = [LAN, "203.0.113.1"].map((announced) =>
    mirrorHost({ bound: "0.0.0.0", announced }, [{ address: LAN }])
  );
  assert.deepEqual(hosts, [LAN, "0.0.0.0"]);
  const behindNat = ["203.0.113.1", "2001:db8::1"].map((announced) =>
    mirrorHost({ bound: "::", announced }, [])
  );
  assert.deepEqual(behindNat, ["0.0.0.0", "::"]);
});

Deno.test("TCP clients wait for the next container of a temporarily unavailable service", async () => {
  const { apply, kernel, ports } = node();
  const waits = async (fields: Partial<ServedPort>, more?: Partial<PortTable>) => {
    await apply([port({ isSwitching: true, ...fields })], more);
    return kernel.history.at(-1)!.waits;
  };
  const held = { kind: "port", hostPort: 8080, count: 1, hosts: undefined, spared: [] };
  assert.deepEqual(await waits({}), []);
  ports.setDeadNodes(new Set([FAR.nodeId]));
  assert.deepEqual(await waits({}), [held]);
  const publishers = [{ ...NEAR, published: [port()] }],
    start = { kind: "start", address: NEAR.address, spared: [NEAR.address] };
  assert.deepEqual(await waits({}, { publishers }), [{ ...held, spared: [NEAR.address] }, start]);
  assert.deepEqual(await waits({ targets: [NEAR] }, { publishers }), [start]);
  assert.deepEqual(await waits({ targets: [], isSwitching: false }), []);
  assert.deepEqual(await waits({ protocol: "udp" }), []);
  assert.deepEqual(
    await waits({ hostPort: 8000 }),
    [{ ...held, hostPort: 8000, hosts: [LAN] }],
    "the API's clients do not",
  );
});

const CLOSED = { ...tcpPort(8080), isIpv6Only: false, isOwnHttp: false, isLeftToFirewall: false };

Deno.test("a port of the HTTP proxy is closed before the proxy listens on it", async () => {
  const { ports, kernel } = node();
  ports.setClosures([{ ...CLOSED, isOwnHttp: true }]);
  const closedAtUpdate: unknown[] = [];
  await using sync = new RouteSync({
    proxy: {
      update() {
        closedAtUpdate.push(kernel.history.at(-1)?.closed?.[0].hostPort);
        return Promise.resolve([]);
      },
    },
    ports,
    routes: () => ({ ...withoutCluster({ routes: [{ hostPort: 8080 } as Route] }), served: [] }),
    setTimer: () => () => {},
    log: silentLog,
  });
  await sync.sync();
  assert.deepEqual(closedAtUpdate, [8080]);
});

Deno.test("a closed port that another program has on this node stays as it is", async () => {
  const { ports, kernel, apply } = node();
  kernel.sockets = [{ protocol: "tcp", port: 8080 }];
  ports.setClosures([CLOSED]);
  await apply([port()]);
  assert.deepEqual(kernel.history.at(-1)!.closed!.map(({ except }) => except), [[8080]]);
});
