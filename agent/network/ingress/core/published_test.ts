import assert from "node:assert/strict";
import { MAX_FLOATING_ADDRESSES, MAX_PROBLEM_LENGTH, MAX_UNREACHED } from "./limits.ts";
import { publicAddresses } from "./public_addresses.ts";
import { type IngressNode, parseIngress, servingAddresses } from "./published.ts";

Deno.test("a member's standings are limited, and it can name only addresses", () => {
  for (const text of [undefined, "", "null", "{}", '{"standings":{"command":null},"addresses":[]}']) {
    assert.equal(parseIngress(text), undefined);
  }
  const standing = { fitness: 2, term: 1e300, problem: "x".repeat(1_000), unreached: Array(50).fill("n") };
  const standings = Object.fromEntries(
    ["--yes", ...Array.from({ length: 50 }, (_, at) => `10.0.0.${at}`)].map((key) => [key, standing]),
  );
  const parsed = parseIngress(
    JSON.stringify({ standings, addresses: ["a\nsend", "fe80::1%a", 7, "192.0.2.1"] }),
  )!;
  assert.deepEqual(parsed.addresses, ["192.0.2.1"]);
  assert.equal(Object.keys(parsed.standings).length, MAX_FLOATING_ADDRESSES + 1);
  const { term, problem, unreached } = parsed.standings["10.0.0.0"];
  assert.equal(unreached?.length, MAX_UNREACHED);
  assert.deepEqual(
    [parsed.standings["--yes"], term, problem?.length],
    [undefined, undefined, MAX_PROBLEM_LENGTH],
  );
});

Deno.test("the program gets the ingress node first, and drained nodes only if all are", () => {
  const node = (address: string, rest: Partial<IngressNode> = {}): IngressNode => (
    { id: address, name: address, isSelf: false, isLive: true, standings: {}, addresses: [address], ...rest }
  );
  const [drained, dead] = [node("d", { isLastResort: true }), node("e", { isLive: false })];
  assert.deepEqual(servingAddresses(node("c"), [node("b"), drained, dead, node("a")]), ["c", "a", "b"]);
  assert.deepEqual(servingAddresses(drained, [node("a")]), ["a"]);
  assert.deepEqual(servingAddresses(drained, [dead]), ["d"]);
});

Deno.test("a node's public addresses are preferred to that of its private network", () => {
  const of = (announced: string, ...outer: string[]) =>
    publicAddresses({
      outward: "eth0",
      addresses: outer.map((address) => ({ name: "eth0", address, cidr: "" })),
    }, announced);
  assert.deepEqual(of("10.0.0.1", "fe80::1", "2001:db8::1", "10.9.0.1", "192.0.2.1"), [
    "192.0.2.1",
    "2001:db8::1",
  ]);
  assert.deepEqual(of("192.0.2.1", "10.9.0.1"), ["192.0.2.1"], "behind NAT");
  assert.deepEqual(of("192.0.2.1", "192.0.2.100", "192.0.2.1"), ["192.0.2.1"], "beside a provider's address");
  assert.deepEqual(of("100.64.0.1", "192.168.1.5", "fd00::5"), ["192.168.1.5"], "a LAN, and a VPN");
  assert.deepEqual(of("fd00::5"), ["fd00::5"]);
});
