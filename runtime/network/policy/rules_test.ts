import assert from "node:assert/strict";
import { contains } from "../../lib/cidr.ts";
import { type ListedRule, MAX_PEER_RULES, MAX_UPLINKS, planRules } from "./rules.ts";

const own = ["192.168.127.0/24"];
const rule = (priority: number, fields: Partial<ListedRule> = {}) => ({
  priority,
  src: "all",
  table: "254",
  ...fields,
});
const KERNEL = [rule(0, { table: "255" }), rule(32766)];
const OWN = rule(900, { dst: "192.168.127.0", dstlen: 24, protocol: "104" });
const PEER = rule(900, { dst: "10.48.1.0", dstlen: 24, suppress_prefixlen: 23, protocol: "104" });

Deno.test("a machine gets rules for IPv4 only once another program has one", () => {
  const plan = (...rules: ListedRule[]) => planRules([...KERNEL, ...rules], { own, peers: ["10.48.1.0/24"] });
  assert.deepEqual(plan(rule(32767, { table: "253" })).commands, []);
  assert.equal(plan(rule(5270, { table: "52" })).commands.length, 2);
});

Deno.test("the rules of an earlier agent stay, and those of another agent too", () => {
  const listed = [...KERNEL, OWN, PEER, { ...OWN, dst: "192.168.128.0" }];
  for (const peers of [undefined, ["10.48.1.0/24"]]) {
    assert.deepEqual(planRules(listed, { own, peers }).commands, []);
  }
  assert.deepEqual(planRules(listed, { own, peers: [] }).commands, [
    "rule delete priority 900 to 10.48.1.0/24 lookup 254 suppress_prefixlength 23 protocol 104",
  ]);
});

Deno.test("the rules for subnets go before all others, and leave room for wg-quick", () => {
  const changes = (priority: number) =>
    planRules([...KERNEL, OWN, rule(priority, { table: "52" })], { own }).commands
      .map((command) => command.replace(/rule | priority| to .*/g, ""));
  assert.deepEqual([5270, 899, 1].map(changes), [[], ["add 898", "delete 900"], ["add 2", "delete 900"]]);
});

Deno.test("a few rules cover the subnets of any number of nodes", () => {
  const peers = [
    "172.20.0.0/22",
    ...Array.from({ length: 4_000 }, (_, n) => `10.${48 + (n >> 8)}.${n & 255}.0/24`),
  ];
  const { commands } = planRules([...KERNEL, OWN], { own, peers });
  const rules = commands.map((command) => / to (\S+) .* suppress_prefixlength (\d+)/.exec(command)!);
  assert.ok(rules.length <= MAX_PEER_RULES);
  for (const peer of peers) {
    assert.ok(
      rules.some(([, network, length]) => contains(network, peer) && +length === +peer.slice(-2) - 1),
    );
  }
});

Deno.test("a source gets copies of all rules that match it, and of no others", () => {
  const { commands, uplinks } = planRules([
    ...KERNEL,
    OWN,
    rule(1000, { src: "198.51.100.1", dst: "10.0.0.0", dstlen: 8, table: "101" }),
    rule(1001, { src: "198.51.100.0", srclen: 24, table: "100" }),
    rule(1001, { src: "203.0.113.1", table: "100" }),
    rule(1002, { src: "192.0.2.1", fwmark: "0x1", table: "102" }),
    rule(1003, { src: "192.0.2.1", iif: "eth2", table: "102" }),
  ], { own });
  assert.deepEqual(uplinks, [
    { source: "198.51.100.1/32", mark: 0x2000_0000 },
    { source: "203.0.113.1/32", mark: 0x4000_0000 },
    { source: "198.51.100.0/24", mark: 0x4000_0000 },
  ]);
  assert.deepEqual(commands, [
    "rule add priority 1000 to 10.0.0.0/8 fwmark 0x20000000/0xe0000000 lookup 101 protocol 104",
    "rule add priority 1001 fwmark 0x20000000/0xe0000000 lookup 100 protocol 104",
    "rule add priority 1001 fwmark 0x40000000/0xe0000000 lookup 100 protocol 104",
  ]);
});

Deno.test("the number of uplinks is limited", () => {
  const rules = Array.from(
    { length: MAX_UPLINKS + 1 },
    (_, n) => rule(1000, { src: `192.0.2.${n}`, table: `${n + 1}` }),
  );
  assert.equal(planRules([...KERNEL, ...rules], { own }).uplinks.length, MAX_UPLINKS);
});
