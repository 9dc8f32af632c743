import assert from "node:assert/strict";
import { isIPv4 } from "node:net";
import { overlaps } from "../../../runtime/lib/cidr.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import type { PrivateNetworkRules } from "../../../runtime/network/virtual_addresses.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { until } from "../../../tests/support/until.ts";
import type { NetworkMember } from "../../cluster/core/routing/network_plan.ts";
import { Claims } from "../../cluster/subnets/core/claims.ts";
import { NameResolver } from "../../proxy/names/name_resolver.ts";
import type { Workload } from "../../workloads/workload.ts";
import { DirectoryFile } from "./directory_file.ts";
import { type NetworkCluster, PrivateNetworks } from "./private_networks.ts";
import { replica, SELF } from "./testing.ts";

const [LOCAL, REMOTE, OUTSIDE] = ["10.48.0.2", "10.48.1.2", "192.0.2.53"];
const WEB = replica("shop/web", { address: LOCAL });
const DB = replica("shop/db", { address: REMOTE, nodeId: "n2" });

async function tempDir() {
  const path = await Deno.makeTempDir();
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path, { recursive: true }) };
}

/** Starts the private networks of a node that runs {@linkcode WEB}. `known` has the nodes whose states it has received. */
async function start(
  stateDir: string,
  { members, spec, openRanges }: {
    members: NetworkMember[];
    spec?: Partial<Workload["spec"]>;
    openRanges?: string[];
  },
) {
  const workload = {
    id: WEB.id,
    phase: "running",
    address: LOCAL,
    spec: { networks: WEB.networks, dns: [], ...spec },
    container: { networkRules: { containment: openRanges && { openRanges } } },
  } as unknown as Workload;
  const applied: PrivateNetworkRules[] = [], known = new Set<string>(), claims = new Claims();
  for (const [i, id] of [SELF, "n2"].entries()) claims.set(id, { cidr: `10.48.${i}.0/24`, sinceMs: 1 });
  const names = new NameResolver(), workloads = [workload];
  const networks = await PrivateNetworks.open({
    stateDir,
    manager: { list: () => workloads },
    proxy: { setNames: (change) => Promise.resolve(names.set(JSON.parse(JSON.stringify(change)))) },
    networks: {
      virtualNetwork: "10.127.0.0/16",
      setPrivateNetworks: (rules) => Promise.resolve(void applied.push(rules)),
    },
    log: silentLog,
  });
  const root = (id: string) => known.has(id) ? {} : undefined;
  networks.follow({
    changes: { notify() {} },
    selfId: SELF,
    core: {
      networkMembers: () => members,
      root: root as NetworkCluster["core"]["root"],
      isStopped: () => false,
    },
    subnets: {
      isAddressOf: (id, address) => isIPv4(address) && overlaps(`${address}/32`, claims.get(id)?.cidr ?? ""),
      of: (id) => claims.get(id)?.cidr,
      claimed: claims.claimed,
      listen: () => () => {},
    },
    joined: () => Promise.resolve(),
  });
  return Object.assign(networks, { applied, known, names, workloads, resolve: names.resolve.bind(names) });
}

Deno.test("the node forwards no query of a workload to another container", async () => {
  await using dir = await tempDir();
  const dns = ["10.48.0.3", REMOTE, `::ffff:${REMOTE}`, OUTSIDE];
  await using node = await start(dir.path, { members: [WEB], spec: { dns } });
  for (const name of ["example.org", "1.2.0.192.in-addr.arpa"]) {
    assert.deepEqual(await node.resolve(LOCAL, name), { type: "forward", servers: [OUTSIDE] });
  }
  assert.deepEqual(await node.resolve(LOCAL, "2.1.48.10.in-addr.arpa"), { type: "unknown" });
});

Deno.test("a workload in internal networks resolves only their names", async () => {
  await using dir = await tempDir();
  await using node = await start(dir.path, {
    members: [WEB, DB],
    spec: { isInternal: true, dns: [OUTSIDE] },
  });
  assert.deepEqual(await node.resolve(LOCAL, "tasks.db"), { type: "A", data: [REMOTE] });
  assert.deepEqual(await node.resolve(LOCAL, "example.org"), { type: "unknown" });
});

Deno.test("a contained workload resolves its networks' names, and private ones only with a range", async () => {
  for (const openRanges of [[], ["10.0.5.0/24"]]) {
    await using dir = await tempDir();
    await using node = await start(dir.path, { members: [WEB, DB], spec: { dns: [OUTSIDE] }, openRanges });
    const forward = { type: "forward", servers: ["192.0.2.54"] }, hasRange = openRanges.length > 0;
    node.names.set({ servers: forward.servers });
    assert.deepEqual(await node.resolve(LOCAL, "tasks.db"), { type: "A", data: [REMOTE] });
    assert.deepEqual(await node.resolve(LOCAL, "nas.lan"), hasRange ? forward : { type: "unknown" });
    assert.deepEqual(await node.resolve(LOCAL, "example.org"), {
      ...forward,
      ...!hasRange && { isPublicOnly: true },
    });
  }
});

Deno.test("an internet-only workload resolves no name of the cluster or a local network", async () => {
  await using dir = await tempDir();
  await using node = await start(dir.path, {
    members: [DB],
    spec: { isInternetOnly: true, networks: [], dns: [OUTSIDE] },
  });
  const reversed = ["1.1.168.192.in-addr.arpa", "1.0.d.f.ip6.arpa"];
  for (const name of ["db", "db.shop.internal", "nas.lan", "nas.home.arpa", ...reversed]) {
    assert.deepEqual(await node.resolve(LOCAL, name), { type: "unknown" }, name);
  }
  const servers = ["192.0.2.54"];
  node.names.set({ servers, hosts: [["example.org", ["192.168.1.1"]]] });
  for (const name of ["example.org", "db.shop"]) {
    assert.deepEqual(await node.resolve(LOCAL, name), { type: "forward", servers, isPublicOnly: true });
  }
});

Deno.test("the name of a service that has just started resolves once its rules apply", async () => {
  await using dir = await tempDir();
  const members = [WEB, { ...DB, copies: [{ ...DB.copies[0], address: "" }] }];
  await using node = await start(dir.path, { members });
  await node.settled();
  const before = node.resolve(LOCAL, "db");
  assert.ok(!(before instanceof Promise));
  members[1] = DB;
  node.changed();
  const during = node.resolve(LOCAL, "db");
  assert.ok(during instanceof Promise);
  assert.deepEqual(await during, before);
});

Deno.test("names resolve although the agent has ended in the middle of an update", async () => {
  using time = new FakeTime();
  await using dir = await tempDir();
  await using node = await start(dir.path, { members: [WEB, DB], spec: { dns: [OUTSIDE] } });
  await node.settled();
  node.names.set({ isUpdating: true });
  assert.deepEqual(node.resolve(LOCAL, "tasks.db"), { type: "A", data: [REMOTE] });
  const waiting = node.resolve(LOCAL, "example.org");
  await time.tick(5_000);
  assert.deepEqual(await waiting, { type: "forward", servers: [OUTSIDE] });
  assert.deepEqual(node.resolve(LOCAL, "example.org"), await waiting);
});

Deno.test("a container sees none of the names of an earlier one with its address", async () => {
  await using dir = await tempDir();
  await using node = await start(dir.path, { members: [WEB, DB], spec: { dns: [OUTSIDE] } });
  await node.settled();
  const earlier = node.workloads.pop()!;
  node.workloadsChanged();
  await node.settled();
  const early = node.resolve(LOCAL, "db");
  node.workloads.push(Object.assign(earlier, { id: "next", spec: { ...earlier.spec, networks: [] } }));
  node.workloadsChanged();
  assert.deepEqual(await early, { type: "forward", servers: [OUTSIDE] });
});

Deno.test("the network of a check gets its virtual address, also for an early query", async () => {
  await using dir = await tempDir();
  await using node = await start(dir.path, { members: [WEB] });
  const early = node.resolve("10.48.0.9", "any");
  using _probe = node.answerProbe({ address: "10.48.0.9", virtualAddress: "10.127.0.9" });
  assert.deepEqual(await early, { type: "A", data: ["10.127.0.9"] });
});

Deno.test("an address counts only if it is valid and in the subnet of the node that publishes it", async () => {
  await using dir = await tempDir();
  const wrong = [["n2", "10.48.0.9"], ["n2", "10.48.1.0/24"], ["n2", "10.48.1.3 }"], ["n3", "10.48.2.2"]]
    .map(([nodeId, address]) => replica("shop/cache", { nodeId, address }));
  await using node = await start(dir.path, { members: [WEB, DB, ...wrong] });
  const [{ networks, views }] = node.applied;
  assert.deepEqual(networks, [{ members: [LOCAL, REMOTE] }]);
  assert.deepEqual(new Set(views[0].targets.map(({ container }) => container)), new Set([LOCAL, REMOTE]));
});

Deno.test("a restarted agent keeps the members of another node until it has that node's state", async () => {
  using time = new FakeTime();
  await using dir = await tempDir();
  const first = await start(dir.path, { members: [WEB, DB] });
  await first[Symbol.asyncDispose]();
  await using node = await start(dir.path, { members: [WEB] });
  await time.tick(500);
  await until("it has given up waiting for the node", () => node.applied.length > 1);
  assert.deepEqual(node.applied, [first.applied[0], first.applied[0]]);
  node.known.add("n2");
  await time.tick(500);
  await until("the member is gone", () => node.applied.at(-1)!.networks[0].members.length === 1);
});

Deno.test("a damaged file of private networks is ignored", async () => {
  await using dir = await tempDir();
  for (const damaged of ["", "null", "{}", '{"members": [1]}']) {
    await Deno.writeTextFile(`${dir.path}/private-networks.json`, damaged);
    assert.deepEqual((await new DirectoryFile(dir.path).read()).state.members, []);
  }
});
