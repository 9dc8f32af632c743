import assert from "node:assert/strict";
import { formatAddress, parseAddress } from "./ip_address.ts";

Deno.test("an IP address is formatted in its canonical form", () => {
  const cases = [
    ["010.0.0.1", "10.0.0.1"],
    ["::ffff:10.0.0.1", "10.0.0.1"],
    ["::10.0.0.1", "::a00:1"],
    ["2001:0DB8:0:0:1:0:0:1", "2001:db8::1:0:0:1"],
    ["::", "::"],
  ];
  for (const [text, canonical] of cases) assert.equal(formatAddress(parseAddress(text)!), canonical);
  assert.equal(formatAddress(new Uint8Array()), "::");
});

Deno.test("short, hexadecimal and scoped forms are not IP addresses", () => {
  const ipv4 = ["", "10.1", "167772161", "0xa.0.0.1", "10.0.0.256", "10.0.0.1 "];
  const ipv6 = ["::ffff:0xa.0.0.1", "fe80::1%eth0", "00001::", "1::2::3", "1:2:3:4::5:6:7:8", "[::1]"];
  for (const text of [...ipv4, ...ipv6]) assert.equal(parseAddress(text), undefined, text);
});
