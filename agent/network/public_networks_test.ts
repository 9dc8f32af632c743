import assert from "node:assert/strict";
import { silentLog } from "../../runtime/lib/log.ts";
import { setElements } from "../../runtime/network/egress/cluster_networks.ts";
import { until } from "../../tests/support/until.ts";
import { memoryStore } from "../cluster/records/testing.ts";
import { MAX_PUBLIC_NETWORKS, PublicNetworks, publicNetworks } from "./public_networks.ts";

Deno.test("a node's public networks are those of its links, an IPv6 one at least a /64", () => {
  const others = ["10.0.0.5/8", "127.0.0.1/8", "100.64.1.2/32", "fe80::1/64", "fd00::2/64", "a name"];
  const own = ["203.0.113.9/28", "198.51.100.1", "2001:db8::5/128", "2001:db8::6/64", "2001:db8:1::1/48"];
  assert.deepEqual(
    publicNetworks([...others, ...own]),
    ["198.51.100.1/32", "2001:db8:1::/48", "2001:db8::/64", "203.0.113.0/28"],
  );
});

Deno.test("the firewall gets no network within another, and IPv4 ones also for NAT64", () => {
  assert.deepEqual(
    setElements(["192.0.2.8/29", "192.0.2.0/25", "192.0.2.0/24", "2001:db8::/64", "2001:db8::/64"]),
    ["192.0.2.0/24", "64:ff9b::c000:200/120", "2001:db8::/64"],
  );
});

Deno.test("each node closes the public networks of all members, as they change", async () => {
  await using records = await memoryStore();
  const start = (nodeId: string, addresses: string[]) => {
    const node = { closed: [] as readonly string[], addresses };
    const networks = new PublicNetworks({
      nodeId,
      addresses: () => node.addresses,
      networks: { setClusterNetworks: (closed) => Promise.resolve(void (node.closed = closed)) },
      records,
      enrolled: { isMember: (id) => id !== "revoked", listen: () => () => true },
      log: silentLog,
    });
    networks.addressesChanged();
    return Object.assign(networks, { node });
  };
  await using a = start("a", ["10.0.0.1/24"]), b = start("b", ["203.0.113.9/24"]);
  await using _revoked = start("revoked", ["192.0.2.1/24"]);
  const closes = (...networks: string[]) => until(`${networks}`, () => `${a.node.closed}` === `${networks}`);
  await closes("203.0.113.0/24");
  assert.equal(records.get("public-networks/a"), undefined);
  b.node.addresses = [];
  b.addressesChanged();
  await closes();
  const words = ["}", "1.2.3.4/33", "::ffff:1.2.3.4", ...Array(MAX_PUBLIC_NETWORKS).fill("198.51.100.7/24")];
  await records.put("public-networks/c", new TextEncoder().encode(words.join(" ")));
  await closes(...Array(MAX_PUBLIC_NETWORKS - 3).fill("198.51.100.0/24"));
});
