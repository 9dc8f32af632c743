import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { silentLog } from "../../../runtime/lib/log.ts";
import type { TunnelPlan } from "../../../runtime/network/tunnel/contract.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { until } from "../../../tests/support/until.ts";
import { memoryIdentity } from "../../trust/beacon/testing.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import { encodeTunnelEndpoint, parseTunnelEndpoint, type TunnelEndpoint } from "./ends.ts";
import { MAX_CHECKED_PATHS, NodeTunnel } from "./mod.ts";

function keyOf(n: number): string {
  return new Uint8Array(32).fill(n).toBase64();
}

/** Returns the record of the node with the id `n`. */
function recordOf(
  n: number,
  { writer = String(n), ...given }: Partial<TunnelEndpoint> & { writer?: string } = {},
) {
  const value = encodeTunnelEndpoint({
    kind: "wireguard",
    host: `203.0.113.${n}`,
    port: 7947,
    publicKey: keyOf(n),
    ...given,
  });
  return { key: `tunnel/${n}`, value, version: { writer, counter: n } } as StoredRecord;
}

async function setUp(stored: StoredRecord[]) {
  const identity = memoryIdentity();
  const world = {
    identity,
    host: "198.51.100.1",
    plans: [] as TunnelPlan[],
    written: [] as StoredRecord[],
    resets: [] as string[],
    routed: [] as readonly string[],
    revoked: "",
    onRecord(_record: StoredRecord) {},
    onMembers() {},
  };
  const tunnel = new NodeTunnel({
    config: {},
    identity,
    host: () => world.host,
    port: 7947,
    tunnel: {
      mtu: 1420,
      failure: undefined,
      set: (plan) => Promise.resolve(void world.plans.push(plan)),
      verify() {},
      echo: () => Promise.resolve(1420),
    },
    networks: {
      gateway: "10.48.0.1",
      setPeerSubnets: (subnets) => Promise.resolve(void (world.routed = subnets)),
      resetConnections: (cidr) => Promise.resolve(void world.resets.push(cidr)),
    },
    subnets: {
      of: (id) => id === "1" ? "192.168.127.0/24" : `10.48.${id}.0/24`,
      furtherOf: () => [],
      listen: () => () => true,
    },
    records: {
      list: () => stored,
      listen: (_prefix, listener) => (world.onRecord = listener, () => {}),
      put(key, value) {
        const record = { key, value, version: { writer: identity.nodeId, counter: 1 } } as StoredRecord;
        world.written.push(record);
        world.onRecord(record);
        return Promise.resolve(record);
      },
    },
    enrolled: {
      isMember: (id) => id !== world.revoked,
      listen: (listener) => (world.onMembers = listener, () => {}),
    },
    core: { lifeOf: () => "live" },
    log: silentLog,
  });
  await tunnel.start();
  const hosts = () => world.plans.at(-1)!.peers.map(({ host }) => host);
  return Object.assign(world, { tunnel, hosts, [Symbol.asyncDispose]: () => tunnel[Symbol.asyncDispose]() });
}

Deno.test("the first plan has all stored peers, and that of a lone node nothing", async () => {
  await using node = await setUp([recordOf(1), recordOf(2)]);
  assert.equal(node.plans[0].peers.length, 2);
  assert.deepEqual(node.plans[0].reserved, ["192.168.127.0/24", "10.48.2.0/24"]);
  assert.deepEqual(node.routed, node.plans[0].reserved);
  await using lone = await setUp([]);
  assert.deepEqual([lone.plans[0].peers, lone.plans[0].reserved], [[], []]);
});

Deno.test("malformed and forged records, and copied keys, change no peer", async () => {
  await using node = await setUp([recordOf(1), recordOf(2)]);
  for (const given of [{ writer: "1" }, { host: "::1 dev lo" }, { port: 65_536 }, { publicKey: "" }]) {
    node.onRecord(recordOf(2, { host: "203.0.113.99", ...given }));
  }
  node.onRecord(recordOf(1, { publicKey: keyOf(2) }));
  await setImmediate();
  assert.deepEqual(node.hosts(), ["203.0.113.2"]);
});

Deno.test("a node with another kind of tunnel is reported, and is no peer", async () => {
  await using node = await setUp([recordOf(2, { kind: "vxlan" })]);
  assert.deepEqual(node.hosts(), []);
  assert.equal(node.tunnel.pathTo("2")?.reason, "it uses --tunnel vxlan, not wireguard");
});

Deno.test("a revoked node is no peer, and its connections end", async () => {
  await using node = await setUp([recordOf(1), recordOf(2)]);
  node.revoked = "2";
  node.onMembers();
  await setImmediate();
  assert.deepEqual([node.hosts(), node.resets], [["203.0.113.1"], ["10.48.2.0/24"]]);
});

Deno.test("a node announces a new address, and a new key after a rotation", async () => {
  using time = new FakeTime();
  await using node = await setUp([]);
  await node.identity.rotate(0);
  node.host = "2001:db8::1";
  await time.tick(3_000);
  await until("it is announced", () => node.written.length === 2);
  const [before, after] = node.written.map((record) => parseTunnelEndpoint(record)!);
  assert.equal(after.host, node.host);
  assert.notEqual(after.publicKey, before.publicKey);
  assert.notEqual(node.plans.at(-1)!.privateKey, node.plans[0].privateKey);
});

Deno.test("a check probes a limited number of paths, the requested ones first", async () => {
  await using node = await setUp(Array.from({ length: 40 }, (_, n) => recordOf(n + 1)));
  const paths = await node.tunnel.check(["40"]);
  assert.deepEqual([paths.length, paths[0].nodeId, paths[0].mtu], [MAX_CHECKED_PATHS, "40", 1420]);
});
