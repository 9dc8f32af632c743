import assert from "node:assert/strict";
import { canonicalCidr, intersectCidr } from "./networks.ts";

Deno.test("networks are parsed, formatted and intersected", () => {
  for (const text of ["0.0.0.0/0", "10.0.0.0/8", "255.255.255.255/32", "128.0.0.0/1", "2001:db8::/32"]) {
    assert.equal(canonicalCidr(text), text);
  }
  assert.equal(canonicalCidr("010.0.0.0/08"), "10.0.0.0/8");
  assert.equal(intersectCidr("0.0.0.0/0", "10.1.0.0/16"), "10.1.0.0/16");
  assert.equal(intersectCidr("10.1.0.0/16", "10.0.0.0/8"), "10.1.0.0/16");
  assert.equal(intersectCidr("10.1.0.0/16", "10.2.0.0/16"), undefined);
  assert.equal(intersectCidr("200.0.0.0/8", "200.1.2.3"), "200.1.2.3/32");
  assert.equal(intersectCidr("::/0", "2001:db8::/32"), "2001:db8::/32");
  assert.equal(intersectCidr("::/0", "0.0.0.0/0"), undefined);
});

Deno.test("invalid networks are rejected with the reason", () => {
  const rows: [string, RegExp][] = [
    ["10.0.0.1/8", /did you mean 10\.0\.0\.0\/8\?/],
    ["10.0.0.256", /over 255/],
    ["10.0.0.0/33", /over \/32/],
    ["1.2.3", /not an IPv4 network/],
    ["0x7f.0.0.1", /not an IPv4 network/],
    ["fe80::1%eth0", /not an IPv6 network/],
    ["::/129", /over \/128/],
    ["::ffff:10.0.0.1", /stands for IPv4/],
    ["64:ff9b::/96", /stands for IPv4/],
  ];
  for (const [text, reason] of rows) {
    const cidr = canonicalCidr(text);
    assert.match(typeof cidr === "string" ? "" : cidr.reason, reason);
  }
});
