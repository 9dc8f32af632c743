import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/mod.ts";
import { TestHost } from "../../../tests/support/host.ts";
import { ipv4Number, ipv4Text } from "../../lib/ipv4.ts";
import { parseSubnet } from "../subnet.ts";
import { type Chain, ManagedTable } from "../tables.ts";
import { PrivateChains } from "../virtual_addresses.ts";

/** Returns a table in a host's namespace, and the scripts that it has given to nft. */
function tableOn(host: TestHost): { table: ManagedTable; scripts: string[] } {
  const scripts: string[] = [];
  const table = new ManagedTable({
    table: "test",
    run(request) {
      if (request.stdin !== undefined) scripts.push(request.stdin);
      return host.runCommand(request);
    },
  });
  return { table, scripts };
}

Deno.test("a table that has only received differences is as it was set", async () => {
  await using host = await TestHost.create();
  const { table, scripts } = tableOn(host), random = seededRandom(1);
  const some = <T>(items: T[]) => items.filter(() => random.int(3) > 0);
  const chain = (name: string): Chain => {
    const sets = some([`${name}1`, `${name}2`]).map((name) => ({
      name,
      type: "ip saddr : ip daddr",
      elements: some([1, 2, 3]).map((key) => `10.0.0.${key} : 10.1.0.${random.int(2)}`),
    }));
    const rules = sets.map(({ name }) => `dnat ip to ip saddr map @${name}`);
    return { name, hook: "type nat hook prerouting priority dstnat", sets, rules };
  };
  for (let round = 0; round < 12; round++) {
    await table.set(["a", ...some(["b", "c"])].map(chain));
    assert.equal(await table.restore(), false, `${scripts.at(-1)}`);
  }
  assert.equal(scripts.filter((script) => script.includes("delete table")).length, 1);
});

Deno.test("an unused table is created without a removal, unless another program made it", async () => {
  await using host = await TestHost.create();
  const { table, scripts } = tableOn(host);
  const name = { family: "inet", table: "test" };
  const chains = [{ name: "a", rules: ["accept"] }];
  await table.set([]);
  assert.deepEqual([table.isUnused(name), table.isUnused({ ...name, family: "ip" })], [true, false]);
  await table.set(chains);
  assert.doesNotMatch(scripts.at(-1)!, /delete table/);
  assert.deepEqual([table.isUnused(name), await table.restore()], [false, false]);
  await table.set([]);
  await host.run("nft", "add table inet test; add chain inet test a; add rule inet test a drop");
  await table.set(chains);
  assert.equal(await table.restore(), false);
});

Deno.test("a workload changes the same elements among 5 and 500 applications", async () => {
  const ranges = { subnet: parseSubnet("10.48.0.0/20"), virtualNetwork: "10.127.0.0/16" };
  const nth = (first: string, index: number) => ipv4Text(ipv4Number(first) + index);
  const changeAmong = async (applications: number) => {
    await using host = await TestHost.create();
    const { table, scripts } = tableOn(host), chains = new PrivateChains();
    // Each application has a network, and all share another one. The first one gets the third workload.
    for (const first of [[1, 2], [0, 1, 2]]) {
      const own = [first, ...Array.from({ length: applications - 1 }, (_, n) => [3 + 2 * n, 4 + 2 * n])];
      const views = [...own, own.flat()].map((indexes, at) => ({
        containers: indexes.map((index) => nth("10.48.0.2", index)),
        targets: indexes.map((index) => ({
          address: nth(at < applications ? "10.127.0.1" : "10.127.128.1", index),
          container: nth("10.48.0.2", index),
        })),
      }));
      const networks = views.map(({ containers }) => ({ members: containers }));
      const interfaces = new Map(networks.at(-1)!.members.map((address) => [address, `v${address}`]));
      await table.set(chains.of({ networks, views }, { ...ranges, interfaces }));
    }
    assert.equal(await table.restore(), false);
    return scripts[1].replaceAll(/\b0:[\da-f]+/g, "GROUP");
  };
  const script = await changeAmong(5);
  assert.match(script, /^(add element [^,]+(,[^,]+)?\n)+$/);
  assert.equal(await changeAmong(500), script);
});
