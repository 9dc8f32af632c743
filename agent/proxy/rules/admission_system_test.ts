import assert from "node:assert/strict";
import type { OutgoingHttpHeaders } from "node:http2";
import { freePort } from "../../../tests/support/free_port.ts";
import { local, pair } from "../hop/test_node.ts";
import { answerOf, withSession } from "../testing/http2.ts";
import { echo, RawConnection, TestUpstream } from "../testing/support.ts";
import { ANN, basic, BOB } from "../testing/users.ts";
import type { Route, Service, SiteSettings, Upstream } from "../types.ts";
import { openRule, type PathRule } from "./path_rule.ts";

const LARGE = "x".repeat(8_000);
const RULES: Partial<PathRule>[] = [
  { path: "/open" },
  { path: "/api", match: "prefix", stripPrefixes: ["/api"] },
  { path: "/desk", users: [ANN, BOB] },
  { path: "/quiet", users: [ANN], removesAuthorization: true },
  { path: "/lan", allow: ["127.0.0.1", "192.0.2.0/24", "2001:db8::/32"] },
  { path: "/far", allow: ["198.51.100.0/24"] },
  { path: "/old", redirects: [{ pattern: "^(.*)/old", location: "$1/open", isPermanent: true }] },
  { path: "/closed", isRefused: true },
  { path: "/part", excluded: [{ path: "/part/rest", match: "prefix" }] },
  { domain: "c.test", excluded: [{ path: "/admin", match: "prefix" }] },
  {
    path: "/edit",
    requestHeaders: Object.entries({
      ...{ "x-user": "", "x-site": "a", "x-large": LARGE },
      ...{ "x-forwarded-proto": "https", "x-forwarded-ssl": "on", "x-forwarded-port": "" },
    }).map(([name, value]) => ({ name, value })),
    responseHeaders: [
      { name: "x-policy", value: LARGE, needsHttps: false },
      { name: "x-secure", value: "1", needsHttps: true },
    ],
  },
  {
    path: "/shared",
    users: [ANN],
    responseHeaders: [{ name: "x-secret", value: "1", needsHttps: false }],
    cors: {
      ...{
        origins: ["https://x.test"],
        originPatterns: ["\\.y\\.test$"],
        allowsCredentials: true,
        addsVary: true,
      },
      ...{ allowedMethods: "PUT", allowedHeaders: "", exposedHeaders: "", maxAgeSeconds: 0 },
    },
  },
];
const PASSWORD = { authorization: basic("ann:sesame") };

type Fields = Record<string, string>;
type Ask = (target: string, fields?: Fields) => Promise<{ status: number; text: string }>;

/** Sends requests on one connection of HTTP/1.1, and on a new one after the proxy has closed it. */
function http1(port: number, hostname: string): Disposable & { ask: Ask; opened: number } {
  let client: RawConnection | undefined;
  return {
    opened: 0,
    async ask(target, fields = {}) {
      if (client === undefined) this.opened++;
      client ??= await RawConnection.open(port, hostname);
      const lines = Object.entries({ host: "a.test", ...fields }).map(([name, value]) =>
        `${name}: ${value}\r\n`
      );
      await client.send(`GET ${target} HTTP/1.1\r\n${lines.join("")}\r\n`);
      const head = await client.until(/\r\n\r\n/);
      const body = await client.until(new RegExp(`^[^]{${/content-length: (\d+)/i.exec(head)![1]}}`));
      if (/^connection: close/im.test(head)) client = void client[Symbol.dispose]();
      return { status: Number(head.split(" ")[1]), text: head + body };
    },
    [Symbol.dispose]: () => client?.[Symbol.dispose](),
  };
}

async function checkRules(ask: Ask): Promise<void> {
  const cases: [string, number, RegExp?, Fields?][] = [
    ["/x", 200, /^front$/m],
    ["/api/v1?a=/../%2f", 200, /GET \/v1\?a=\/\.\.\/%2f HTTP[^]*X-Forwarded-Prefix: \/api\r/],
    ["//x/../%6fpen/.", 200, /GET \/open\/ HTTP(?![^]*Prefix)/, { "x-forwarded-prefix": "/x" }],
    ["/open/https://b//%7e%2f", 200, /GET \/open\/https:\/\/b\/\/%7e%2f HTTP/],
    ["/api/a//b", 200, /GET \/a\/\/b HTTP/],
    ["/api../x", 400],
    ["/desk", 401, /www-authenticate: Basic realm/i],
    ["/desk", 401, undefined, { authorization: basic("ann:builder") }],
    ["/desk/x", 200, /authorization: Basic/, PASSWORD],
    ["/desk/x", 401],
    ["/desk", 200, undefined, { authorization: basic("bob:builder") }],
    ["/quiet", 200, /GET \/quiet(?![^]*authorization)/, PASSWORD],
    ["/open/../desk", 401],
    ["/Desk;x", 401],
    ["/open/..%2Fdesk", 400],
    ["/desk", 401, undefined, { host: "A.test.:80" }],
    ["/lan", 200, /X-Forwarded-For: 127\.0\.0\.1\r/],
    ["/far", 403, undefined, { "x-forwarded-for": "198.51.100.1", "forwarded": "for=198.51.100.1" }],
    ["/far", 403, undefined, { "hypercore-hop": "app 80 198.51.100.1 http" }],
    ["/old/x?y", 301, /location: http:\/\/a\.test\/open\/x\?y/i],
    ["/closed", 403],
    ["/part/x", 200, /GET \/part\/x/],
    ["/part/rest", 200, /^front$/m],
    ["/part/Rest", 200, /GET \/part\/Rest/],
    ["/x", 200, /X-Real-IP: 127\.0\.0\.1\r/, { host: "c.test" }],
    ["/admin", 404, undefined, { host: "c.test" }],
    ["/Admin;x", 404, undefined, { host: "c.test" }],
    ["/edit", 200, /^(?![^]*forged)[^]*X-Site: a\r\nX-Large: x{8000}\r/, {
      ...{ "x-user": "forged", "x_user": "forged", "x-site": "forged", "x-forwarded-set-for": "forged" },
    }],
    ["/edit", 200, /^(?![^]*(-Port|-Set|Proto: http\r))[^]*Proto: https\r\nX-Forwarded-Ssl: on\r/],
    ["/edit", 200, /^(?![^]*x-secure)[^]*x-policy: x{8000}\s/i],
    ["/open", 200, /^(?![^]*(x-site|x-policy|-ssl))/i],
    ["/shared", 401, /^(?![^]*x-secret)[^]*allow-origin: https:\/\/x\.test/i, { origin: "https://x.test" }],
    ["/shared", 200, /allow-origin: https:\/\/a\.y\.test/i, { origin: "https://a.y.test", ...PASSWORD }],
    ["/shared", 200, /^(?![^]*allow-origin)[^]*vary: Origin/i, { origin: "https://z.test", ...PASSWORD }],
    ...["app", "web", "shop--web", "app.example.com", "127.0.0.1"].map((
      host,
    ): [string, number, RegExp, Fields] => [
      "/desk",
      host.startsWith("127") ? 421 : 404,
      /error/,
      { host },
    ]),
    ["/.well-known/acme-challenge/t", 200, /proof$/, { host: "b.test" }],
    ["/.well-known/acme-challenge/u", 401, undefined, { host: "b.test" }],
  ];
  for (const [target, status, pattern = /^/, fields] of cases) {
    const { status: actual, text } = await ask(target, fields);
    assert.equal(actual, status, `${target} ${text}`);
    assert.match(text, pattern);
  }
}

Deno.test("only its rules lead to a service, on its node and through another", async (test) => {
  await using upstream = new TestUpstream(echo);
  await using front = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    () => new Response("front"),
  );
  const port = freePort();
  await using nodes = await pair(upstream, { port, baseDomain: "example.com", plainPorts: [port] });
  const { a, b } = nodes;
  const rules = [...RULES, { domain: "b.test", users: [ANN] }].map((rule) => ({
    ...openRule("a.test"),
    ...rule,
  }));
  const service: Service = {
    id: "shop/web",
    aliases: ["shop--web"],
    hostPort: port,
    rules,
    replicas: [{ id: "app", slot: 1 }],
  };
  const routesTo = (to: Upstream): Route[] => [
    { ...a.route(to), isHidden: true },
    { id: "front", aliases: [], domains: ["a.test"], hostPort: port, upstream: local(front.addr) },
    { id: "grpc", aliases: [], hostPort: port, upstream: local(front.addr), isHttp2: true },
  ];
  await a.proxy.apply(routesTo(b.asUpstream()), { services: [service] });
  await b.proxy.apply(routesTo(local(upstream)), { services: [service] });
  for (const { proxy } of [a, b]) await proxy.setChallenges(new Map([["t", "proof"]]));
  const overHttp2 = (hostname: string, run: (ask: Ask) => Promise<void>) =>
    withSession(port, (session) =>
      run(async (path, { host = "a.test", ...fields } = {}) => {
        const head: OutgoingHttpHeaders = { ":path": path, ":authority": host, ...fields };
        const { headers, body } = await answerOf(session.request(head, { endStream: true }));
        const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\n`);
        return { status: Number(headers[":status"]), text: lines.join("") + body };
      }), hostname);

  for (const hostname of ["127.0.0.1", "127.0.0.2"]) {
    await test.step(`with HTTP/1.1 at ${hostname}`, async () => {
      using client = http1(port, hostname);
      await checkRules((...args) => client.ask(...args));
      assert.equal(client.opened, 3, "only a malformed path ends the connection");
      assert.equal((await client.ask("http://a.test/desk", { host: "front" })).status, 401);
      assert.match(
        (await client.ask("http://b.test?x", PASSWORD)).text,
        /GET \/\?x HTTP\/1.1\r\nHost: b.test/,
      );
      const upgrade = { connection: "upgrade", upgrade: "websocket" };
      assert.equal((await client.ask("/desk", upgrade)).status, 401);
      assert.match((await client.ask("/desk", { ...upgrade, ...PASSWORD })).text, /upgrade: websocket/);
    });
    await test.step(`with HTTP/2 at ${hostname}`, () => overHttp2(hostname, checkRules));
  }

  await test.step("neither gRPC nor a connection that is passed through gets past them", async () => {
    await overHttp2("127.0.0.2", async (ask) => {
      assert.match((await ask("/desk", { "content-type": "application/grpc" })).text, /grpc-status: 16/);
    });
    await overHttp2("127.0.0.2", async (ask) => {
      assert.match((await ask("/", { host: "grpc" })).text, /front$/);
      assert.equal((await ask("/desk")).status, 421);
      assert.equal((await ask("/desk", { host: "app" })).status, 404);
    });
  });

  await test.step("only a request that has passed them wakes the service", async () => {
    let wanted = 0;
    await b.proxy.sleeping.hold("127.0.0.1", () => (wanted++, void b.proxy.sleeping.release("127.0.0.1")));
    using client = http1(port, "127.0.0.1");
    assert.deepEqual([(await client.ask("/desk")).status, wanted], [401, 0]);
    assert.deepEqual([(await client.ask("/desk", PASSWORD)).status, wanted], [200, 1]);
  });

  await test.step("the path of a service that is down does not go to another", async () => {
    await a.proxy.apply(routesTo(b.asUpstream()), { services: [{ ...service, replicas: [] }] });
    using client = http1(port, "127.0.0.1");
    assert.deepEqual([(await client.ask("/open")).status, (await client.ask("/desk")).status], [503, 401]);
  });
});

Deno.test("while the trusted proxies are unknown, no forwarded request passes an allow list", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  // The list contains the load balancer, as one for an office's whole network does.
  const { a, b, port } = nodes,
    rules = [openRule("a.test"), { ...openRule("a.test"), path: "/lan", allow: ["127.0.0.0/8"] }];
  const service = { id: "shop/web", aliases: [], hostPort: port, rules, replicas: [{ id: "app", slot: 1 }] };
  await a.proxy.apply([{ ...a.route(b.asUpstream()), isHidden: true }], { services: [service] });
  // The connection of HTTP/2 stays open across the changes, as that of a load balancer does.
  using client = http1(port, "127.0.0.1");
  const outsider = { "x-forwarded-for": "203.0.113.1" }, insider = { "forwarded": "for=127.0.0.9" };
  const requests: [string, Fields][] = [["/lan", outsider], ["/lan", insider], ["/lan", {}], ["/", outsider]];
  const cases: [SiteSettings["trustedProxies"], number[]][] = [
    [[], [200, 200, 200, 200]],
    [["127.0.0.1"], [403, 200, 200, 200]],
    ["unknown", [403, 403, 200, 200]],
    [[], [200, 200, 200, 200]],
    ["unknown", [403, 403, 200, 200]],
  ];
  await withSession(port, async (session) => {
    for (const [trustedProxies, statuses] of cases) {
      await a.proxy.setSiteSettings({ trustedProxies });
      for (const [at, [path, fields]] of requests.entries()) {
        const second = await answerOf(
          session.request({ ":path": path, ":authority": "a.test", ...fields }, { endStream: true }),
        );
        assert.deepEqual(
          [(await client.ask(path, fields)).status, second.headers[":status"]],
          [statuses[at], statuses[at]],
        );
      }
    }
  });
});

Deno.test("behind a trusted proxy, the address that it reports must be allowed", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream, { trustedProxies: ["127.0.0.0/8"] });
  const { a, b, port } = nodes, rules = RULES.map((rule) => ({ ...openRule("a.test"), ...rule }));
  const service = { id: "shop/web", aliases: [], hostPort: port, rules, replicas: [{ id: "app", slot: 1 }] };
  await a.proxy.apply([{ ...a.route(b.asUpstream()), isHidden: true }], { services: [service] });
  using client = http1(port, "127.0.0.1");
  await a.proxy.setClusterAddresses({
    own: [],
    nodes: [
      { addresses: ["192.0.2.2"], subnets: ["10.48.2.0/24"] },
      { addresses: ["192.0.2.3"], subnets: ["192.0.2.128/25"] },
    ],
    pools: [],
  });
  const cases: [Fields, number][] = [
    [{ "x-forwarded-for": "192.0.2.2" }, 403],
    [{ "x-forwarded-for": "192.0.2.3" }, 200],
    [{ "x-forwarded-for": "192.0.2.7" }, 200],
    [{ "x-forwarded-for": "203.0.113.1, 2001:db8::7" }, 200],
    [{ "x-forwarded-for": "::ffff:192.0.2.7" }, 200],
    [{ "forwarded": 'for="[2001:db8::7]"' }, 200],
    [{ "x-forwarded-for": "2001:db9::7" }, 403],
    [{ "x-forwarded-for": "192.0.2.7, 203.0.113.1" }, 403],
    [{ "x-forwarded-for": "192.0.2.7", "forwarded": "for=203.0.113.1" }, 403],
    [{ "x-forwarded-host": "a.test", "forwarded": "for=203.0.113.1" }, 403],
  ];
  await withSession(port, async (session) => {
    for (const [fields, status] of cases) {
      const stream = session.request(
        { ":path": "/lan", ":authority": "a.test", ...fields },
        { endStream: true },
      );
      const statuses = [
        (await answerOf(stream)).headers[":status"],
        (await client.ask("/lan", fields)).status,
      ];
      assert.deepEqual(statuses, [status, status], JSON.stringify(fields));
    }
  });
});
