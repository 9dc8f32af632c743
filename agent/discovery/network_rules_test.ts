import assert from "node:assert/strict";
import type { NetworkMember } from "../cluster/core/network_plan.ts";
import { AddressBook } from "./address_book.ts";
import { localNetworks, networkRules } from "./network_rules.ts";

const RELAY_PORT = 9_000;

function member(id: string, name: string, rest: Partial<NetworkMember> = {}): NetworkMember {
  const names = name === "" ? [] : [name];
  return {
    ...{ id, names, owner: id, isServing: true, canSleep: false, networks: ["shop"], createdAtMs: 1 },
    nodeIds: ["self"],
    ...rest,
  };
}

/** Plans the rules of node "self"; the container of a workload has the address "@" and its id. */
function plan(members: readonly NetworkMember[]) {
  const options = { selfId: "self", containerOf: (id: string) => `@${id}` };
  const book = new AddressBook();
  const networks = localNetworks(members, options);
  const names = networks.flatMap(({ name: network, members }) =>
    Array.from(members.keys(), (name) => ({ network, name }))
  );
  book.use(names);
  const rules = networkRules(networks, { ...options, book, relayPort: RELAY_PORT });
  return { names, address: (name: string) => book.find("shop", name)!, ...rules };
}

Deno.test("connections go to the container where a member runs best, or to the relay", () => {
  const { firewall, relayed, address } = plan([
    member("a", ""),
    member("b", "db"),
    member("c", "cache", { nodeIds: ["n2", "self"] }),
    member("d", "mail", { nodeIds: ["n2"] }),
    member("e", "down", { nodeIds: [] }),
    member("f", "wiki", { canSleep: true }),
  ]);
  const addresses = ["db", "cache", "mail", "down", "wiki"].map(address);
  assert.deepEqual(firewall, {
    networks: [{ containers: ["@a", "@b", "@c", "@f"], addresses }],
    replicas: [{ address: address("db"), container: "@b" }],
    draining: [],
    relay: { port: RELAY_PORT, addresses: [address("cache"), address("mail"), address("wiki")] },
  });
  assert.deepEqual([...relayed.values()].map(([{ id }]) => id), ["c", "d", "f"]);
});

Deno.test("the names of a service lead to its serving replicas on this node, else to the others", () => {
  const web = (id: string, rest: Partial<NetworkMember>) =>
    member(id, "web", { names: ["web", "web.shop"], owner: "shop/web", ...rest });
  const [there, elsewhere] = [{ nodeIds: ["n2"] }, { nodeIds: ["n3"], createdAtMs: 0 }];
  const draining = [web("old", { isServing: false, createdAtMs: 0 })];
  const { firewall, address } = plan([...draining, web("a", {}), web("b", {}), web("c", there)]);
  const lead = (...containers: string[]) =>
    ["web", "web.shop"].flatMap((name) =>
      containers.map((container) => ({ address: address(name), container }))
    );
  assert.deepEqual([firewall.replicas, firewall.draining], [lead("@a", "@b"), lead("@old")]);
  assert.equal(firewall.relay, undefined);

  const { relayed } = plan([...draining, web("c", there), web("d", elsewhere), member("client", "")]);
  assert.deepEqual(relayed.get(address("web"))?.map(({ id }) => id), ["d", "c"]);
});

Deno.test("a node has only the networks of its workloads, and a name belongs to the oldest", () => {
  const elsewhere = { networks: ["ops"], nodeIds: ["n2"] };
  const { names, firewall } = plan([
    member("a", "db", { createdAtMs: 3 }),
    member("b", "db", { createdAtMs: 2 }),
    member("c", "web", elsewhere),
  ]);
  assert.deepEqual(names, [{ network: "shop", name: "db" }]);
  assert.deepEqual(firewall.replicas.map(({ container }) => container), ["@b"]);
  assert.deepEqual(plan([member("c", "web", elsewhere)]).firewall, {
    networks: [],
    replicas: [],
    draining: [],
  });
});
