import assert from "node:assert/strict";
import { type EgressLists, MAX_EGRESS_ENTRIES, parseEgress } from "./lists.ts";

const ALL = ["0.0.0.0/0"];
const FIELDS = { allow: "allowOut", deny: "denyOut" };

Deno.test("the lists of a claim get a canonical form, and empty lists restrict nothing", () => {
  const allow = ["PyPI.org", "pypi.org", "*.example.com", "192.0.2.7"];
  const parsed = parseEgress({ allow, deny: [...ALL, "::/0"] });
  assert.deepEqual(parsed, { allow: ["pypi.org", "*.example.com", "192.0.2.7/32"], deny: [...ALL, "::/0"] });
  assert.deepEqual(parseEgress(parsed), parsed);
  assert.equal(parseEgress({ allow: [] }), undefined);
});

Deno.test("lists that cannot be honoured are rejected with their field", () => {
  const malformed = [
    "*",
    "*.com",
    "a.*.com",
    "https://a.com",
    "a.com:443",
    "a.com.",
    "a..com",
    "",
    "a.com\n",
  ];
  const cases: [Partial<EgressLists>, RegExp][] = [
    [{ deny: ["example.com"] }, /denyOut "example.com": only addresses/],
    [{ allow: ["192.0.2.7"] }, /allowOut "192.0.2.7\/32": nothing is denied; add "0.0.0.0\/0" to denyOut/],
    [{ allow: ["example.com"], deny: ["192.0.2.7"] }, /allowOut "example.com": other domains/],
    [{ allow: ["2001:db8::1"], deny: ALL }, /allowOut .*no IPv6/],
    [{ deny: ["192.0.2.7/24"] }, /denyOut .*did you mean 192.0.2.0\/24/],
    [{ deny: ["192.0.2.256"] }, /denyOut .*over 255/],
    ...malformed.map((text): [EgressLists, RegExp] => [{ allow: [text], deny: ALL }, /no address, network/]),
  ];
  for (const [lists, message] of cases) {
    assert.throws(() => parseEgress(lists, FIELDS), { code: "invalid", message });
  }
});

Deno.test("a list of a claim has at most MAX_EGRESS_ENTRIES entries", () => {
  const allow = Array.from({ length: MAX_EGRESS_ENTRIES }, (_, i) => `host${i}.example.com`);
  assert.equal(parseEgress({ allow, deny: ALL })?.allow.length, MAX_EGRESS_ENTRIES);
  assert.throws(() => parseEgress({ allow: [...allow, "a.com"], deny: ALL }), /egress.allow: it has 65/);
});
