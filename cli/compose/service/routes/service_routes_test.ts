import assert from "node:assert/strict";
import { ANN } from "../../../../agent/proxy/testing/users.ts";
import { MAX_ROUTE_ENTRIES, MAX_ROUTE_TEXT_LENGTH, MAX_ROUTES } from "../../../../agent/spec/limits.ts";
import { privateUrlPort } from "../../../../agent/spec/routing.ts";
import { readServices } from "./testing.ts";

const service = (extension: object, ports: unknown[] = ["3000"]) => ({ ports, "x-hypercore": extension });

Deno.test("routes refine the domains or the URL of a service, or name a domain", async () => {
  const { routes, templates } = await readServices({
    web: service({
      routes: [{ path: "/admin/", basic_auth: ANN, allow: ["10.0.0.0/8"] }],
      domains: ["a.test"],
    }),
    api: service({
      routes: [
        { domain: "b.test", path: "/api", strip: true },
        { domain: "c.test", exact: true, redirect: "/x" },
      ],
    }),
    front: service({ domains: ["b.test"] }),
    staging: service({ routes: [{ basic_auth: [ANN] }] }),
  });
  assert.deepEqual(routes, [
    "web a.test/admin allow 10.0.0.0/8 users 1",
    "web a.test/",
    "api b.test/api strip /api",
    "api c.test/ exact redirect",
    "front b.test/",
    "front /",
    "staging / users 1",
  ]);
  for (const { ports, domains, routing } of templates) {
    assert.deepEqual([ports, domains, routing?.port], [{}, [], 3000]);
  }
});

Deno.test("a host port of a service with routes is no way through the proxy, and gets a note", async () => {
  const ports = [{ published: 8080, target: 3000, app_protocol: "http" }];
  const { templates: [{ ownPorts, publish }], notes } = await readServices({
    web: service({ routes: [{ basic_auth: ANN }] }, ports),
  });
  assert.deepEqual([ownPorts, publish.map(({ hostPort }) => hostPort)], [[], [8080]]);
  assert.match(notes, /host port 8080 reaches the service without the protections of its routes/);
});

Deno.test("a redirect may lead to another route, host or port", async () => {
  const web = (redirect: string) => service({ routes: [{ domain: "a.test", redirect }] });
  const app = service({ routes: [{ domain: "a.test", path: "/app" }] });
  for (const target of ["/app", "https://b.test", "https://a.test:8443"]) {
    await readServices({ web: web(target), app });
  }
});

Deno.test("no note promises a URL to a service whose routes give it none", async () => {
  const { notes } = await readServices({
    own: service({ routes: [{ basic_auth: ANN }] }),
    named: service({ routes: [{ domain: "a.test", basic_auth: ANN }] }),
    refused: { ports: ["3000"], labels: { "traefik.http.routers.a.middlewares": "sso@file" } },
  });
  assert.deepEqual(notes.match(/\w+(?=\.ports.*served at the service's URL)/g), ["own"]);
});

Deno.test("an invalid route is refused with its position and the reason", async () => {
  const many = (length: number) => Array.from({ length }, (_, i) => `10.0.0.${i}`);
  const cases: [unknown, RegExp, ports?: unknown[]][] = [
    [null, /routes: there is no route/],
    [[{ password: "x" }], /password: it is not one of domain, path/],
    [[{ basic_auth: "" }], /basic_auth: it is empty/],
    [[{ allow: null }], /allow: it is empty/],
    [[{ basic_auth: "ann:sesame" }], /a user is NAME:HASH(?!.*sesame)/],
    [[{ allow: "10.0.0.0/33" }], /is not an IP network/],
    [[{ allow: many(MAX_ROUTE_ENTRIES + 1) }], /more than 64 allowed networks/],
    [many(MAX_ROUTES + 1).map((name) => ({ path: `/${name}` })), /more than 64 routes/],
    [[{ path: "api" }], /"api" is not a path/],
    [[{ path: "/api/*" }], /contain no pattern/],
    [[{ path: "/".repeat(MAX_ROUTE_TEXT_LENGTH + 1) }], /more than 256 bytes/],
    [[{ redirect: "b.test" }], /cannot redirect to "b.test"/],
    [[{ redirect: "/app" }], /the redirect to \/app would loop back to its own route/],
    [[{ domain: "a.test", path: "/a", redirect: "https://a.test/a/b" }], /would loop back to its own route/],
    [[{ path: "/a" }, { path: "/%61/" }], /two routes have the path "\/a"/],
    [[{ path: "/a" }], /needs a TCP port/, []],
    [[{ path: "/a" }], /routes need port 443/, ["443:3000"]],
    [[{ path: "/a" }], /by HTTP\/1.1/, [{ published: 80, target: 3000, app_protocol: "grpc" }]],
  ];
  for (const [routes, reason, ports] of cases) {
    await assert.rejects(readServices({ web: service({ routes }, ports) }), (error: Error) => {
      assert.match(error.message, /^compose.yaml:1:\d+: services.web.x-hypercore/);
      assert.match(error.message, reason);
      return true;
    });
  }
});

Deno.test("a protected service is open under another name only if its file says so", async () => {
  const read = (...routes: object[]) => readServices({ web: service({ routes }) });
  const site = { domain: "a.test", basic_auth: ANN }, metrics = { path: "/metrics", allow: "::1" };
  await assert.rejects(read(site, metrics), /open the service at its default URL.*"domain: a.test"/);
  assert.deepEqual((await read(site, { ...metrics, domain: "a.test" })).routes, [
    "web a.test/ users 1",
    "web a.test/metrics allow ::1",
  ]);
  assert.equal((await read(site, metrics, { path: "/" })).routes.at(-1), "web /");
  await read(metrics, { domain: "b.test", redirect: "https://a.test" }, { domain: "c.test", path: "/api" });
  await read(metrics, { domain: "b.test" }, { ...metrics, domain: "b.test" });
  for (const prefix of ["", "/api"]) {
    const open = { domain: "b.test", path: prefix || "/", strip: true }, path = `${prefix}/metrics`;
    await assert.rejects(read(metrics, open), new RegExp(`does not protect b.test${path};`));
    await read(metrics, open, { domain: "b.test", path });
  }
});

Deno.test("a service with labels for Traefik or Caddy gets no URL and no route from them", async () => {
  const labeled = (name: string, keys = {}) => ({ ports: ["3000"], labels: { [name]: "a.test" }, ...keys });
  const { templates, routes, notes } = await readServices({
    traefik: labeled("Traefik.http.routers.a.rule"),
    secret: labeled("traefik.http.middlewares.a.basicauth.users"),
    caddy: labeled("caddy_1"),
    swarm: { ports: ["3000"], deploy: { labels: { caddy: "a.test" } } },
    other: labeled("caddyfile"),
    own: labeled("caddy", { "x-hypercore": { domains: ["b.test"] } }),
  });
  assert.deepEqual(templates.map(({ ports }) => ports[80]), [...Array(4).fill(undefined), 3000, 3000]);
  assert.deepEqual([routes, templates.flatMap(({ domains }) => domains)], [[], ["b.test"]]);
  assert.match(notes, /services.traefik.ports: the service gets no URL/);
  assert.match(notes, /services.own.x-hypercore: labels for Traefik or Caddy do not protect/);
});

Deno.test("routes keep the URL of an explicit host port 80 public", async () => {
  const routed = (port: string) => readServices({ web: service({ routes: [{ basic_auth: ANN }] }, [port]) });
  assert.equal(privateUrlPort((await routed("3000")).templates[0]), 3000);
  assert.equal(privateUrlPort((await routed("80:3000")).templates[0]), undefined);
});
