import assert from "node:assert/strict";
import { forwardedOrigin, parseNetwork, reportedOrigin, trustedProxies } from "./forwarded.ts";
import { pair } from "../hop/test_node.ts";
import { answerOf, SHORT, withSession } from "../testing/http2.ts";
import { echo, exchangeRaw, proxyTo, TestUpstream } from "../testing/support.ts";

const isTrusted = trustedProxies(["10.0.0.0/8", "fd00::/8"]);
const direct = { clientAddress: "10.0.0.1", scheme: "http" as const, port: 8080, host: "shop.example.org" };

const CASES: [what: string, fields: Record<string, string>, expected: object][] = [
  ["nothing", {}, { clientAddress: "10.0.0.1", scheme: "http", port: 8080, host: undefined }],
  [
    "one proxy",
    { "x-forwarded-for": "203.0.113.7", "x-forwarded-proto": "https" },
    { clientAddress: "203.0.113.7", scheme: "https", port: 443 },
  ],
  [
    "addresses that the client made up",
    {
      "x-forwarded-for": "10.6.6.6, 6.6.6.6, 203.0.113.7,10.0.0.2",
      "x-forwarded-proto": "https,http, https, http",
    },
    { clientAddress: "203.0.113.7", scheme: "https" },
  ],
  ["only trusted addresses", { "x-forwarded-for": "10.0.0.3, 10.0.0.2" }, { clientAddress: "10.0.0.3" }],
  ["what is no address", { "x-forwarded-for": "unknown, 10.0.0.2" }, { clientAddress: "10.0.0.2" }],
  ["an address with its port", { "x-forwarded-for": "203.0.113.7:5000" }, { clientAddress: "203.0.113.7" }],
  [
    "IPv6",
    { "x-forwarded-for": "[2001:db8::1]:5000, fd00::2, ::ffff:10.0.0.2" },
    { clientAddress: "2001:db8::1" },
  ],
  [
    "host and port",
    { "x-forwarded-host": "a.org", "x-forwarded-port": "8443", "x-forwarded-proto": "https" },
    { host: "a.org", port: 8443, clientAddress: "10.0.0.1" },
  ],
  ["a port in the host", { "x-forwarded-host": "a.org:8443", "x-forwarded-proto": "wss" }, { port: 8443 }],
  [
    "what is malformed",
    { "x-forwarded-host": 'a"b', "x-forwarded-port": "0", "x-forwarded-proto": "gopher" },
    { host: undefined, port: 8080, scheme: "http" },
  ],
  [
    "RFC 7239",
    { forwarded: 'for="[2001:db8::1]:80";proto=https;host="a.org, b", For=10.0.0.2;Proto=http' },
    { clientAddress: "2001:db8::1", scheme: "https", host: undefined },
  ],
  [
    "RFC 7239 beside the fields that the proxy sets",
    { forwarded: "for=6.6.6.6;proto=https", "x-forwarded-for": "203.0.113.7" },
    { clientAddress: "203.0.113.7", scheme: "http" },
  ],
];

for (const [what, fields, expected] of CASES) {
  Deno.test(`a trusted proxy names the client: ${what}`, () => {
    const origin = forwardedOrigin(new Map(Object.entries(fields)), direct, isTrusted);
    assert.deepEqual({ ...origin, ...expected }, origin);
  });
}

Deno.test("networks are parsed with and without a prefix length", () => {
  assert.deepEqual(parseNetwork("10.0.0.0/8"), { address: "10.0.0.0", prefix: 8, family: "ipv4" });
  assert.deepEqual(parseNetwork("::1"), { address: "::1", prefix: 128, family: "ipv6" });
  for (
    const bad of ["", "x", "10.0.0.0/33", "10.0.0.0/", "10.0.0.0/8/8", "::1/129", "fe80::1%eth0", "10.0.0/8"]
  ) {
    assert.throws(() => parseNetwork(bad), /is not an IP network/, bad);
  }
});

const TOLD = {
  "x-forwarded-for": "203.0.113.7",
  "x-forwarded-proto": "https",
  "x-forwarded-host": "shop.org",
};
const SEEN = "X-Forwarded-For: 203.0.113.7\r\nX-Forwarded-Host: shop.org\r\nX-Forwarded-Port: 443\r\n" +
  'X-Forwarded-Proto: https\r\nForwarded: for=203.0.113.7;host="shop.org";proto=https\r\n';

function get(fields: Record<string, string>): string {
  const lines = Object.entries({ host: "app", connection: "close", ...fields }).map((field) =>
    field.join(": ")
  );
  return `GET / HTTP/1.1\r\n${lines.join("\r\n")}\r\n\r\n`;
}

Deno.test("a trusted proxy's forwarding fields reach local and remote workloads", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream, { trustedProxies: ["127.0.0.0/8"] });
  {
    const { port } = nodes;
    const answer = await exchangeRaw(port, get(TOLD));
    assert.ok(answer.includes(SEEN), answer);
    // The next request on the connection may belong to another client.
    const both = await exchangeRaw(port, get({ ...TOLD, connection: "keep-alive" }) + get({}));
    assert.ok(both.includes(SEEN), both);
    assert.match(
      both,
      /X-Forwarded-For: 127\.0\.0\.1\r\nX-Forwarded-Host: app\r\n[^]*X-Forwarded-Proto: http\r\n/,
    );
  }
  await using proxied = await proxyTo(upstream, { limits: SHORT, trustedProxies: ["127.0.0.1"] });
  const here = await exchangeRaw(proxied.port, get(TOLD));
  assert.ok(here.includes(SEEN), here);
  await withSession(proxied.port, async (session) => {
    const stream = session.request({ ":path": "/", ":authority": "app", ...TOLD });
    stream.end();
    const { body } = await answerOf(stream);
    assert.ok(body.includes(SEEN), body);
  });
});

Deno.test("forwarding fields of other clients are ignored", async () => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(upstream, { limits: SHORT, trustedProxies: ["127.0.0.2/32"] });
  assert.doesNotMatch(await exchangeRaw(proxied.port, get(TOLD)), /203\.0|https|shop/);
});

Deno.test("while the trusted proxies are unknown, only a claim of HTTPS is believed", () => {
  const direct = { clientAddress: "10.0.0.1", scheme: "http", port: 80, host: "a.test" } as const;
  const fields = new Map([
    ["x-forwarded-for", "192.0.2.7"],
    ["x-forwarded-host", "b.test"],
    ["x-forwarded-proto", "https"],
  ]);
  assert.deepEqual(reportedOrigin(fields, direct, { isTrustedProxy: () => false, areProxiesUnknown: true }), {
    clientAddress: "10.0.0.1",
    scheme: "https",
    port: 443,
  });
});
