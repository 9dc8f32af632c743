import assert from "node:assert/strict";
import { authorityPaths, directHosts, outboundEnvironment, proxySettingsOf } from "./proxy_settings.ts";

const LOOPBACK = ["localhost", "127.0.0.0/8", "::1"];

Deno.test("upper case precedes lower case, and ALL_PROXY stands in for the rest", () => {
  const hosts = (
    env: Record<string, string>,
  ) => [proxySettingsOf(env)?.http?.host, proxySettingsOf(env)?.https?.host];
  assert.equal(proxySettingsOf({ HTTPS_PROXY: " ", NO_PROXY: "a" }), undefined);
  assert.deepEqual(hosts({ HTTPS_PROXY: "a:1", https_proxy: "b:2" }), [undefined, "a:1"]);
  assert.deepEqual(hosts({ HTTPS_PROXY: "", https_proxy: "http://b:2/", all_proxy: "socks5://c:3" }), [
    "c:3",
    "b:2",
  ]);
});

Deno.test("an invalid proxy is refused without repeating its password", () => {
  for (const value of ["ftp://ann:secret@a", "http://ann:sec/ret@a:1", "http://ann:1/secret@a", "http://"]) {
    assert.throws(
      () => proxySettingsOf({ http_proxy: value }),
      /^(?!.*ret).*Cannot use the proxy in "http_proxy"/,
    );
  }
});

Deno.test("the usual forms of NO_PROXY mean domains, addresses and networks", () => {
  const no_proxy = "*.A.test, .b.test c.test:443,10.0.0.0/8,[fd00::1]:80,fd00::/8,<local>,localhost";
  assert.deepEqual(directHosts({ no_proxy }), [
    "a.test",
    "b.test",
    "c.test",
    "10.0.0.0/8",
    "fd00::1",
    "fd00::/8",
    ...LOOPBACK,
  ]);
  assert.deepEqual(directHosts({ NO_PROXY: "*", no_proxy }), ["*", "0.0.0.0/0", "::/0", ...LOOPBACK]);
});

Deno.test("helper programs get proxies in both cases and authorities, and nothing else", () => {
  const env = { HTTP_PROXY: "a:1", SSL_CERT_DIR: "/a:b:/c", HYPERCORE_TOKEN: "secret" };
  const [proxy, direct] = ["http://a:1", LOOPBACK.join()];
  assert.deepEqual(outboundEnvironment(env), {
    HTTP_PROXY: proxy,
    http_proxy: proxy,
    NO_PROXY: direct,
    no_proxy: direct,
    SSL_CERT_DIR: "/a:b:/c",
  });
  assert.deepEqual(authorityPaths(env), ["/a", "/c"]);
});
