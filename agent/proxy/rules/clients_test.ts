import assert from "node:assert/strict";
import { Clients, containsNetwork, MAX_ADDRESS_SUBNETS } from "./clients.ts";

const OWN = "10.0.0.1", OTHER = "10.0.0.2", FLOATING = "10.0.0.9", BALANCER = "10.0.0.100";
const WORKLOAD = "10.48.1.5", OFFICE = "198.51.100.7", POOL = "10.48.0.0/12";
const CLUSTER = {
  own: [OWN],
  nodes: [
    { addresses: [OWN, FLOATING], subnets: ["10.48.1.0/24"] },
    { addresses: [OTHER, FLOATING, "2001:db8::2"], subnets: ["10.48.2.0/24"] },
  ],
  pools: [POOL, "fd3c::/96"],
};

/** Returns all that a route must allow for a request from an address. */
function needed(
  address: string,
  { to = OWN, trusted = ["10.0.0.0/8", "fc00::/7"], reports = "" } = {},
): string[] {
  const fields = new Map(reports ? [["x-forwarded-for", reports]] : []);
  const clients = new Clients(trusted, CLUSTER).of(fields, { address, host: `${to}:80`, hostPort: 80 });
  return [...new Set(clients.flatMap(({ address, subnets }) => [address, ...subnets]))];
}

Deno.test("rule 7f: each address of another node stands for its workloads too", () => {
  assert.deepEqual(needed(OTHER, { to: FLOATING }), [OTHER, "10.48.2.0/24"]);
  assert.deepEqual(needed("2001:db8::2"), ["2001:db8::2", "10.48.2.0/24"]);
  assert.deepEqual(needed(FLOATING), [FLOATING, "10.48.1.0/24", "10.48.2.0/24"]);
  for (const address of [OWN, FLOATING, WORKLOAD, OFFICE]) {
    assert.deepEqual(needed(address, { to: FLOATING }), [address]);
  }
});

Deno.test("a node's address stands for its workloads behind a trusted proxy", () => {
  assert.deepEqual(needed(BALANCER, { reports: OFFICE }), [OFFICE]);
  assert.deepEqual(needed(BALANCER, { reports: OWN }), [OWN, "10.48.1.0/24"]);
  assert.equal(needed(BALANCER, { reports: "2001:DB8:0::2" })[1], "10.48.2.0/24");
  assert.deepEqual(needed(BALANCER, { reports: `${OFFICE}, ${OTHER}` }), [OFFICE, OTHER, "10.48.2.0/24"]);
});

Deno.test("a workload speaks for a client only if workloads are trusted on purpose", () => {
  for (const address of [WORKLOAD, "fd3c::5", OTHER]) {
    assert.deepEqual(needed(address, { reports: OFFICE }).slice(0, 2), [OFFICE, address]);
    assert.deepEqual(needed(address, { reports: OFFICE, trusted: [POOL, address] }), [OFFICE]);
  }
  assert.deepEqual(needed(OWN, { reports: OFFICE }), [OFFICE]);
});

Deno.test("an address of many nodes stands for the pool, and for the subnets outside it", () => {
  const pooled = Array.from({ length: 2 * MAX_ADDRESS_SUBNETS }, (_, at) => `10.48.${at}.0/24`);
  const nodes = [...pooled, "10.9.0.0/24"].map((subnet) => ({ addresses: [FLOATING], subnets: [subnet] }));
  const clients = new Clients(["10.0.0.0/8"], { ...CLUSTER, nodes });
  assert.deepEqual(clients.of(new Map(), { address: FLOATING, hostPort: 80 })[0].subnets, [
    POOL,
    "10.9.0.0/24",
  ]);
  const claimed = clients.of(new Map([["x-forwarded-for", OFFICE]]), { address: "10.9.0.5", hostPort: 80 });
  assert.deepEqual(claimed.map(({ address }) => address), [OFFICE, "10.9.0.5"]);
});

Deno.test("a list contains a subnet only as a whole", () => {
  const contains = (network: string) => containsNetwork([network], "10.48.2.0/24");
  assert(["0.0.0.0/0", POOL, "10.48.2.0/24"].every(contains));
  assert(!["10.48.2.0/25", "10.48.2.0", "10.48.3.0/24", "::/0"].some(contains));
});

Deno.test("a client is private only if all that it might be is a node or in a private network", () => {
  const isPrivate = (
    address: string,
    fields: Record<string, string> = {},
    trusted: string[] | "unknown" = [BALANCER, "192.0.2.1"],
  ) =>
    new Clients(trusted, { ...CLUSTER, own: ["192.0.2.9"] }).isPrivate(new Map(Object.entries(fields)), {
      address,
      hostPort: 80,
    });
  const inside = [
    "127.0.0.1",
    "::1",
    "192.168.1.2",
    "100.64.0.1",
    "fd00::1",
    "fe80::1%eth0",
    WORKLOAD,
    "192.0.2.9",
    "2001:db8::2",
  ];
  const outside = [
    OFFICE,
    `::ffff:${OFFICE}`,
    "::ffff:c633:6407",
    "2001:db8::3",
    "192.88.99.104",
    "192.0.2.1",
  ];
  assert.deepEqual([...inside, ...outside].filter((address) => isPrivate(address)), inside);
  assert.equal(isPrivate(BALANCER, { "x-forwarded-for": `${OTHER}, ${OFFICE}` }), false);
  assert.equal(isPrivate(BALANCER, { "x-forwarded-for": "10.1.1.1", "forwarded": `for=${OFFICE}` }), false);
  assert.equal(isPrivate("192.0.2.1", { "x-forwarded-for": "10.1.1.1" }), true);
  assert.equal(isPrivate(BALANCER, { "x-forwarded-for": "10.1.1.1" }, "unknown"), false);
});
