import assert from "node:assert/strict";
import type { NetworkRules } from "../../../runtime/contract/network_rules.ts";
import type { ContainerInfo } from "../../../runtime/engine.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import type { Answer } from "../../../runtime/network/egress/opened_addresses.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import { DnsServer } from "../../proxy/dns/dns_server.ts";
import { NameResolver } from "../../proxy/names/name_resolver.ts";
import type { Workload } from "../../workloads/workload.ts";
import { DomainLookups, MAX_ANSWER_ADDRESSES, MAX_RECENT_LOOKUPS } from "./domain_lookups.ts";

const [HOST, CLIENT] = ["127.0.0.1", "192.168.127.2"];
const RULES: NetworkRules = {
  egress: [],
  egressDomains: [{ cidr: "0.0.0.0/0", protocol: "any", domain: "*.a.test" }],
};
const ADDRESSES: Record<string, string[]> = {
  "mixed.a.test": ["10.0.0.1", "192.0.2.1"],
  "private.a.test": ["192.168.0.1"],
  "many.a.test": Array.from({ length: 100 }, (_, i) => `192.0.2.${i}`),
};

/** Connects the proxy's resolver, the agent's lookups and a name server on loopback. */
function setUp(networkRules = RULES) {
  const stack = new AsyncDisposableStack();
  const world = { asked: [] as string[], opened: [] as (readonly Answer[])[], firewall: Promise.resolve() };
  const port = freePort();
  const resolve = (_client: string, name: string) => {
    world.asked.push(name);
    if (name === "failing.a.test") return Promise.reject(new Error("it has failed"));
    return { type: "A", data: ADDRESSES[name] ?? ["192.0.2.7"] } as const;
  };
  stack.use(new DnsServer({ hostname: HOST, port, resolve, log: silentLog })).start();
  const workload = fake<Workload>({ id: "w", container: fake<ContainerInfo>({ networkRules }) });
  const lookups = stack.use(
    new DomainLookups({
      manager: { at: (address) => address === CLIENT ? workload : undefined, list: () => [workload] },
      attachments: { openAddresses: (_id, answers) => (world.opened.push(answers), world.firewall) },
      servers: () => Promise.resolve([HOST]),
      port,
      log: silentLog,
    }),
  );
  const resolver = new NameResolver((client, name) => lookups.lookUp(client, name));
  resolver.set({
    clients: [{ id: "w", address: CLIENT, hasNetworks: false, dns: [], domains: ["*.a.test"] }],
  });
  const ask = async (name: string) => await resolver.resolve(CLIENT, name);
  return Object.assign(world, { lookups, ask, [Symbol.asyncDispose]: () => stack.disposeAsync() });
}

Deno.test("an allowed name is answered only once its address is open, and queries share a lookup", async () => {
  await using world = setUp();
  const firewall = Promise.withResolvers<void>();
  world.firewall = firewall.promise;
  let isAnswered = false;
  const answers = Promise.all(
    [world.ask("b.a.test"), world.ask("b.a.test")].map((each) => each.finally(() => isAnswered = true)),
  );
  await until("the firewall is asked", () => world.opened.length > 0);
  assert.equal(isAnswered, false);
  firewall.resolve();
  assert.deepEqual(await answers, Array(2).fill({ type: "A", data: ["192.0.2.7"] }));
  assert.deepEqual(world.opened, [[{ name: "b.a.test", address: "192.0.2.7" }]]);
});

Deno.test("no other name leaves the node, whatever the proxy asks", async () => {
  await using world = setUp();
  assert.deepEqual(await world.ask("b.test"), { type: "unknown" });
  for (const name of ["b.test", "a.test", "*.a.test", "b.test\0.a.test"]) {
    await assert.rejects(world.lookups.lookUp(CLIENT, name), { code: "denied" });
  }
  await assert.rejects(world.lookups.lookUp("192.168.127.3", "b.a.test"), { code: "denied" });
  await using internal = setUp({ ...RULES, isInternal: true });
  await assert.rejects(internal.ask("b.a.test"), { code: "denied" });
  assert.deepEqual([...world.asked, ...internal.asked], []);
});

Deno.test("a domain opens no private address", async () => {
  await using world = setUp();
  assert.deepEqual(await world.ask("private.a.test"), { type: "unknown" });
  assert.deepEqual(await world.ask("mixed.a.test"), { type: "A", data: ["192.0.2.1"] });
  assert.deepEqual(world.opened.flat(), [{ name: "mixed.a.test", address: "192.0.2.1" }]);
});

Deno.test("a failure of the name servers or the firewall is no answer", async () => {
  await using world = setUp();
  await assert.rejects(world.ask("failing.a.test"), { code: "unavailable" });
  world.firewall = Promise.reject(new Error("nft has failed"));
  await Promise.allSettled([world.firewall]);
  await assert.rejects(world.ask("b.a.test"), /nft has failed/);
});

Deno.test("the addresses of an answer and the recent lookups of a workload are bounded", async () => {
  await using world = setUp();
  assert.equal((await world.lookups.lookUp(CLIENT, "many.a.test")).length, MAX_ANSWER_ADDRESSES);
  await using other = setUp();
  const pending = Array.from({ length: MAX_RECENT_LOOKUPS }, (_, i) => other.ask(`host${i}.a.test`));
  await assert.rejects(other.ask("last.a.test"), { code: "exhausted" });
  await Promise.all(pending);
});

Deno.test("expired addresses are closed without a query", async () => {
  using time = new FakeTime();
  await using world = setUp();
  world.lookups.start();
  await time.tick(60_000);
  assert.deepEqual(world.opened, [[]]);
});
