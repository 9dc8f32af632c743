import assert from "node:assert/strict";
import { proxyFor } from "./proxy_tunnel.ts";

Deno.test("commands use no proxy for this machine, without TLS, or for NO_PROXY", () => {
  const env = { https_proxy: "proxy.test:3128", NO_PROXY: ".lan,10.0.0.0/8,fd00::/8,192.0.2.0/99" };
  const via = (url: string) => proxyFor(new URL(url), { env, ownAddresses: ["203.0.113.7"] })?.host;
  for (const host of ["n1.lan", "lan", "10.1.2.3", "[fd00::1]", "localhost", "127.0.0.2", "203.0.113.7"]) {
    assert.equal(via(`https://${host}:8000`), undefined, host);
  }
  for (const host of ["wlan", "192.0.2.1", "[2001:db8::1]"]) {
    assert.equal(via(`https://${host}:8000`), "proxy.test:3128", host);
  }
  assert.equal(via("http://wlan:8000"), undefined);
});
