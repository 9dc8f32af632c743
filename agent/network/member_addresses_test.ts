import assert from "node:assert/strict";
import { silentLog } from "../../runtime/lib/log.ts";
import { setElements } from "../../runtime/network/egress/cluster_networks.ts";
import { until } from "../../tests/support/until.ts";
import { memoryStore } from "../cluster/records/testing.ts";
import { MAX_MEMBER_ADDRESSES, MemberAddresses, publicNetworks } from "./member_addresses.ts";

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

Deno.test("the firewall and the proxy follow the addresses of all members", async () => {
  await using records = await memoryStore();
  const start = (nodeId: string, addresses: string[]) => {
    const node = { closed: [] as readonly string[], known: "", addresses };
    const networks = new MemberAddresses({
      nodeId,
      addresses: () => node.addresses,
      networks: { setClusterNetworks: (closed) => Promise.resolve(void (node.closed = closed)) },
      proxy: {
        setClusterAddresses: ({ nodes }) =>
          Promise.resolve(
            void (node.known = nodes.map((each) => `${each.addresses} ${each.subnets}`).join("; ")),
          ),
      },
      subnets: {
        pool: "10.48.0.0/12",
        allOf: (id) => id === "a" ? ["10.48.1.0/24"] : [],
        listen: () => () => {},
      },
      records,
      enrolled: { isMember: (id) => id !== "revoked", listen: () => () => true },
      log: silentLog,
    });
    networks.addressesChanged();
    return Object.assign(networks, { node });
  };
  await using a = start("a", ["10.0.0.1/24", "127.0.0.1/8", "fe80::1/64", "fd00::1/64"]),
    b = start("b", ["203.0.113.9/24"]);
  await using _revoked = start("revoked", ["192.0.2.1/24"]);
  const closes = (...networks: string[]) => until(`${networks}`, () => `${a.node.closed}` === `${networks}`);
  await closes("203.0.113.0/24");
  await until("b knows a", () => b.node.known === "203.0.113.9 10.48.0.0/12; 10.0.0.1,fd00::1 10.48.1.0/24");
  b.node.addresses = [];
  b.addressesChanged();
  await closes();
  const valid = Array.from({ length: MAX_MEMBER_ADDRESSES }, (_, at) => `198.51.${at}.7/24`);
  const words = ["}", "1.2.3.4/33", "::ffff:1.2.3.4", ...valid];
  await records.put("node-addresses/c", new TextEncoder().encode(words.join(" ")));
  await closes(...valid.slice(0, -3).map((text) => text.replace("7/", "0/")).sort());
});
