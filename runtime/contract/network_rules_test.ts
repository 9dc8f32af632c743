import assert from "node:assert/strict";
import { containerChains, parseChains, withoutChains } from "../network/ruleset.ts";
import { formatPorts, intersectPorts, mergePorts } from "./network_rules.ts";

Deno.test("port ranges are merged and intersected", () => {
  assert.deepEqual(mergePorts([{ from: 5, to: 9 }, { from: 1, to: 2 }, { from: 3, to: 6 }]), [{
    from: 1,
    to: 9,
  }]);
  assert.deepEqual(intersectPorts([{ from: 1, to: 100 }], [{ from: 50, to: 60 }, { from: 100, to: 200 }]), [
    { from: 50, to: 60 },
    { from: 100, to: 100 },
  ]);
  assert.equal(formatPorts([{ from: 1, to: 2 }, { from: 9, to: 9 }]), "1-2, 9");
});

Deno.test("a container's chains end with a drop and can be parsed from a listing", () => {
  const chains = containerChains({
    address: "10.1.0.2",
    rules: {
      egress: [
        { cidr: "0.0.0.0/0", protocol: "udp", ports: [{ from: 53, to: 53 }] },
        { cidr: "10.0.0.0/8", protocol: "icmp" },
        { cidr: "10.9.0.0/16", protocol: "any" },
      ],
      ingressPorts: [{ from: 80, to: 81 }],
    },
  });
  assert.deepEqual(chains.map(({ rules }) => rules), [
    [
      "meta nfproto ipv4 udp dport { 53 } accept",
      "ip daddr 10.0.0.0/8 meta l4proto icmp accept",
      "ip daddr 10.9.0.0/16 accept",
      "ip6 daddr 64:ff9b::/96 udp dport { 53 } accept",
      "ip6 daddr 64:ff9b::a00:0/104 meta l4proto ipv6-icmp accept",
      "ip6 daddr 64:ff9b::a09:0/112 accept",
      "meta nfproto ipv6 goto rejected",
      "counter drop",
    ],
    ["meta l4proto { tcp, udp } th dport { 80-81 } accept", "counter drop"],
  ]);
  assert.deepEqual(containerChains({ address: "10.1.0.2" }), []);
  assert.deepEqual(containerChains({ address: "10.1.0.2", rules: {} }), []);
  const own = "\tchain egress_10_1_0_2 {\n\t\tudp dport 53 accept\n\t\tcounter drop\n\t}\n\n";
  const shared = "\tchain from_containers {\n\t\tip saddr vmap @egress\n\t}\n";
  const listing =
    `table inet h {\n\tmap egress {\n\t\telements = { 10.1.0.2 : goto egress_10_1_0_2 }\n\t}\n\n${own}${shared}}\n`;
  const { chains: found, jumps } = parseChains(listing);
  assert.deepEqual([...found], [["egress_10_1_0_2", "\t\tudp dport 53 accept\n\t\tcounter drop\n"]]);
  assert.deepEqual([...jumps], ["10.1.0.2 egress_10_1_0_2"]);
  assert.equal(withoutChains(listing), listing.replace(own, "").replaceAll("\n\n", "\n"));
});
