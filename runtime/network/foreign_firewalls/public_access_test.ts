import assert from "node:assert/strict";
import { parseIptables } from "./iptables_listing.ts";
import { closedFamilies, type EvaluatedPorts } from "./public_access.ts";

const IPV4 = { name: "eth0", address: "192.168.7.5" };
const IPV6 = { name: "eth0", address: "2001:db8::5" };
const DROP = "-A INPUT -p tcp --dport 5432 -j DROP";

function closure(
  rules: { ip?: string; ip6?: string },
  { interfaces = [IPV4, IPV6], uplinks = ["eth0"], ...ports }:
    & Partial<EvaluatedPorts>
    & { interfaces?: typeof IPV4[]; uplinks?: string[] } = {},
): string {
  const chains = Object.entries(rules).flatMap(([family, lines]) =>
    parseIptables(`*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n${lines}\nCOMMIT\n`, {
      tool: "iptables-nft",
      family,
    })
  );
  return closedFamilies(
    { protocol: "tcp", port: 5432, lastPort: 5432, containerPort: 80, ...ports },
    {
      firewall: { chains, nftablesConf: "", uplinks },
      interfaces,
      gateway: "10.48.0.1",
      workload: "10.48.0.2",
    },
  );
}

Deno.test("a port that is closed for IPv4 is closed for all, but not the reverse", () => {
  assert.equal(closure({ ip: DROP }), "all");
  assert.equal(closure({ ip6: DROP }), "ipv6");
  assert.equal(closure({ ip6: DROP }, { interfaces: [IPV4] }), "none");
  assert.equal(closure({ ip6: DROP }, { interfaces: [IPV6], uplinks: [] }), "all");
});

Deno.test("an exception leaves a port closed, and a ban leaves it open", () => {
  assert.equal(closure({ ip: `-A INPUT -s 198.51.100.7 -j ACCEPT\n${DROP}` }), "all");
  assert.equal(closure({ ip: "-A INPUT -s 198.51.100.7 -j DROP" }), "none");
});

Deno.test("an ipset of admitted clients leaves a port closed, and one of bans open", () => {
  const listed = "-m set --match-set clients src";
  assert.equal(closure({ ip: `-A INPUT ${listed} -j ACCEPT\n${DROP}` }), "all");
  assert.equal(closure({ ip: "-A INPUT -m set ! --match-set clients src -j DROP" }), "all");
  assert.equal(closure({ ip: `-A INPUT ${listed} -j DROP` }), "none");
  assert.equal(closure({ ip: `-A INPUT -m set --match-set ports dst -j ACCEPT\n${DROP}` }), "none");
});

Deno.test("the protocol, the address and each port of a range count", () => {
  assert.equal(closure({ ip: DROP }, { protocol: "udp" }), "none");
  assert.equal(closure({ ip: DROP }, { port: 5430, lastPort: 5440 }), "all");
  const ip = "-A INPUT -d 192.0.2.9 -j DROP";
  assert.deepEqual([closure({ ip }), closure({ ip }, { hostAddress: "192.0.2.9" })], ["none", "all"]);
});

Deno.test("rules for forwarded packets close a port, unless they drop everything", () => {
  assert.equal(closure({ ip: "-A FORWARD ! -s 10.0.0.0/8 -p tcp --dport 80 -j DROP" }), "all");
  assert.equal(closure({ ip: "-A FORWARD -j DROP" }), "none");
});
