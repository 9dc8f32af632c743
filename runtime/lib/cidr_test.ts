import assert from "node:assert/strict";
import { isInNetwork, networkOf, overlaps } from "./cidr.ts";

Deno.test("a network is widened to a prefix length", () => {
  assert.equal(networkOf("10.48.1.7", 12), "10.48.0.0/12");
  assert.equal(networkOf("2001:DB8:0:1::5/64", 32), "2001:db8::/32");
  assert.equal(networkOf("::1.2.3.4"), "::102:304/128");
});

Deno.test("malformed networks, and spellings that only ipaddr.js accepts, overlap nothing", () => {
  assert.ok(overlaps("127.0.0.1", "0.0.0.0/0"));
  const texts = [
    "",
    "127.1",
    "0x7f.0.0.1",
    "2130706433",
    "1.0.0.0/",
    "1.0.0.0/33",
    "1.0.0.0/8/8",
    "::ffff:1.2.3.4",
  ];
  assert.deepEqual(texts.filter((text) => overlaps(text, "0.0.0.0/0") || overlaps("0.0.0.0/0", text)), []);
});

Deno.test("a host is in a network only if both are spelled plainly", () => {
  assert.ok(isInNetwork("10.0.0.1", "10.0.0.0/8") && isInNetwork("fd00::1", "fd00::1"));
  for (const host of ["010.0.0.1", "10.0.0.0/24", "example.com"]) {
    assert.ok(!isInNetwork(host, "10.0.0.0/8"), host);
  }
  assert.ok(!isInNetwork("10.0.0.1", "010.0.0.0/8"));
});
