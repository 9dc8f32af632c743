import assert from "node:assert/strict";
import { ANN, BOB } from "../../../agent/proxy/testing/users.ts";
import { readServices } from "./testing.ts";
import { MAX_RULE_LENGTH, mayMatchHost, parseRule } from "./traefik_rule.ts";

const ROUTER = "traefik.http.routers.web", HOST = { [`${ROUTER}.rule`]: "Host(`a.example.org`)" };
const PORT = "traefik.http.services.web.loadbalancer.server.port";
const CADDY = { caddy: "a.example.org", "caddy.reverse_proxy": "{{upstreams 3000}}" };
const A = "Host(`a.test`)", ADMIN = `${A} && PathPrefix(\`/admin\`)`;

function router(name: string, rule: string, options: Record<string, unknown> = {}) {
  return prefixed(`traefik.http.routers.${name}`, { rule, ...options });
}

function middleware(name: string, options: Record<string, unknown>) {
  return prefixed(`traefik.http.middlewares.${name}`, options);
}

function prefixed(prefix: string, options: Record<string, unknown>) {
  return Object.fromEntries(Object.entries(options).map(([key, value]) => [`${prefix}.${key}`, value]));
}

const AUTH = middleware("auth", { "basicAuth.users": `${ANN}, ${BOB}` });

async function read(web: object, other: object = {}) {
  const { templates: [{ domains, ports }], routes, notes } = await readServices({ web, other });
  return { domains, ports, routes, notes };
}

Deno.test("host labels of Traefik and Caddy become domains", async () => {
  const compressed = { [`${ROUTER}.middlewares`]: "gz@docker", "traefik.http.middlewares.gz.compress": true };
  const cases: [object, number][] = [
    [{ labels: { ...HOST, [PORT]: 3000, [`${ROUTER}.entryPoints`]: "web,websecure" }, ports: ["81"] }, 3000],
    [{ deploy: { labels: HOST }, expose: [9000, "53/udp"], ports: ["1:8080"] }, 8080],
    [{ labels: { ...HOST, ...compressed } }, 80],
    [{ labels: { ...CADDY, "caddy.encode": "gzip" } }, 3000],
    [{ labels: { caddy_1: "https://a.example.org", "caddy_1.reverse_proxy": "{{upstreams}}" } }, 80],
  ];
  for (const [web, port] of cases) {
    const { domains, ports, notes } = await read(web);
    assert.deepEqual([domains, ports], [["a.example.org"], { 80: port, 443: port }], notes);
    assert.match(notes, new RegExp(`port ${port} .*is publicly reachable at a.example.org`));
  }
  const rule = "(Host(`a.test`, `B.test`) || Host(`c.test`)) && PathPrefix(`/`)";
  assert.deepEqual((await read({ labels: { [`${ROUTER}.rule`]: rule } })).domains, [
    "a.test",
    "b.test",
    "c.test",
  ]);
});

Deno.test("a host is not served if its proxy would do more than routes can", async () => {
  const cases: [labels: object, note: RegExp, other?: object][] = [
    [{ ...HOST, "traefik.enable": false, [PORT]: 80 }, /server.port: this label has no effect/],
    [{ ...HOST, [PORT.replace("server.port", "sticky.cookie.name")]: "a b" }, /not the name of a cookie/],
    [{ ...HOST, [PORT]: 70_000 }, /70000 is not a port/],
    [{ [`${ROUTER}.rule`]: "Host(`a..b`)" }, /because of "a\.\.b"/],
    [{ [`${ROUTER}.rule`]: "PathPrefix(`/a`)" }, /it names no host/],
    [{ ...CADDY, "caddy.basic_auth.admin": "hash" }, /basic_auth.admin would not be applied/],
    [HOST, /other publishes port 80 or 443/, { ports: ["443:443"] }],
  ];
  for (const [labels, note, other] of cases) {
    const { domains, ports, routes, notes } = await read({ labels }, other);
    assert.deepEqual([domains, ports, routes], [[], {}, []], notes);
    assert.match(notes, note);
  }
});

Deno.test("paths and middlewares become routes, wherever they are defined", async () => {
  const { routes, templates, notes } = await readServices({
    web: {
      labels: {
        ...router("http", A, { entrypoints: "web", middlewares: "secure" }),
        ...router("https", `${A} || Host("www.a.test")`, { tls: true, middlewares: "bare", priority: 1 }),
        ...middleware("secure", { "redirectscheme.scheme": "https" }),
        ...middleware("bare", {
          "redirectregex.regex": "^https://www\\.(.*)",
          "redirectregex.replacement": "https://${1}",
        }),
        ...middleware("lan", {
          "ipWhiteList.sourceRange[0]": "10.0.0.0/8",
          "ipWhiteList.sourceRange[1]": "::1",
        }),
        ...AUTH,
      },
    },
    api: {
      labels: {
        ...router("api", `${A} && (PathPrefix(\`/Api\`) || Path(\`/spec\`))`, {
          middlewares: "both@docker,strip",
        }),
        ...middleware("both", { "chain.middlewares": "lan, auth" }),
        ...middleware("strip", { "stripprefix.prefixes": "/Api" }),
        [PORT]: 3000,
      },
    },
    blog: { labels: router("blog", "Host(`www.a.test`) && PathPrefix(`/blog/`)") },
  });
  assert.deepEqual(routes, [
    "web a.test/ redirect",
    "web www.a.test/ redirect",
    "api a.test/Api prefix allow 10.0.0.0/8,::1 users 2 strip /Api",
    "api a.test/spec exact allow 10.0.0.0/8,::1 users 2 strip /Api",
    "blog www.a.test/blog/ prefix",
  ]);
  assert.equal(templates[1].routing?.port, 3000);
  assert.match(
    notes,
    /port 3000 is reachable at a.test\/Api, a.test\/spec \(exact\) from 10.0.0.0\/8, ::1 with a password/,
  );
  assert.doesNotMatch(notes + JSON.stringify(templates.map(({ labels }) => labels)), /\$2y\$|SHA/);
});

Deno.test("the image's port counts unless a label names one", async () => {
  const below = async (web: object) => (await readServices({ web })).templates[0].imagePortBelow;
  assert.equal(await below({ labels: HOST }), 65_536);
  assert.equal(await below({ labels: HOST, expose: [3000] }), 3000);
  assert.equal(await below({ labels: { ...HOST, [PORT]: 3000 } }), 0);
  assert.equal(await below({ labels: CADDY }), 0);
});

Deno.test("headers and cookies are applied, and each label without effect is named", async () => {
  const idle = {
    ...middleware("gz", { compress: true }),
    ...middleware("spare", { "headers.framedeny": true }),
    ...middleware("a", { "headers.customrequestheaders.x-real-ip": "::1", "headers.sslhost": "b.test" }),
    ...prefixed("traefik.http.services.web.loadbalancer", { "healthcheck.path": "/", passhostheader: false }),
    "traefik.udp.routers.dns.entrypoints": "dns",
    "traefik.docker.network": "edge",
  };
  const { templates: [{ routing, labels }], sticky, notes } = await readServices({
    web: {
      labels: {
        ...idle,
        ...router("plain", A, { entrypoints: "web" }),
        ...router("web", A, { middlewares: "a,gz,b", tls: true }),
        ...middleware("a", { "headers.customRequestHeaders.X-Key": "first", "headers.frameDeny": true }),
        ...middleware("b", {
          "headers.customRequestHeaders.X-Key": "sesame",
          "headers.customFrameOptionsValue": "SAMEORIGIN",
          "headers.accessControlAllowOriginList[0]": "*",
        }),
        "traefik.http.services.web.loadbalancer.sticky.cookie.secure": true,
      },
    },
  });
  const [{ requestHeaders, responseHeaders, cors, stickyCookie }] = routing!.routes;
  assert.deepEqual([...requestHeaders, ...responseHeaders].map(({ value }) => value), ["sesame", "DENY"]);
  assert.deepEqual([cors?.origins, sticky, stickyCookie?.attributes], [["*"], [true], "Path=/; Secure"]);
  assert.deepEqual(notes.match(/traefik\.\S+(?=: this label has no effect)/g), Object.keys(idle));
  assert.doesNotMatch(notes + JSON.stringify(labels), /sesame|not served/);
});

Deno.test("an excluded path goes to the router that gets it in Traefik, or to none", async () => {
  const REST = `${A} && !PathPrefix("/admin")`, rest = "web a.test/ except /admin";
  const cases: [web: object, other: object, routes: string[]][] = [
    [router("x", REST), {}, [rest]],
    [
      { ...router("x", REST, { middlewares: "auth" }), ...router("y", A, { middlewares: "auth" }) },
      router("z", ADMIN, { priority: 1 }),
      [`${rest} users 2`, "web a.test/admin prefix users 2"],
    ],
    [router("x", `${A} && !(Path("/a") || PathPrefix("/b"))`), {}, ["web a.test/ except /a,/b"]],
    [router("x", REST), router("y", ADMIN), [rest, "other a.test/admin prefix"]],
    [router("x", REST), router("y", A), [rest, "other a.test/admin prefix"]],
    [router("x", REST, { middlewares: "auth" }), router("y", A), [
      `${rest} users 2`,
      "other a.test/admin prefix",
    ]],
    [router("x", REST), router("y", ADMIN, { middlewares: "sso@file" }), [
      rest,
      "web a.test/admin prefix refused",
    ]],
    [{ ...router("x", REST, { tls: true }), ...router("y", A, { entrypoints: "web" }) }, {}, [rest]],
  ];
  for (const [web, other, expected] of cases) {
    const { routes, ports, notes } = await read({ labels: { ...AUTH, ...web }, ports: ["80"] }, {
      labels: other,
    });
    assert.deepEqual([routes, ports], [expected, {}], notes);
  }
});

Deno.test("a protection that cannot be translated refuses its route, and the service's URL", async () => {
  const using = (options: Record<string, unknown>) => ({
    ...router("x", ADMIN, { middlewares: "m" }),
    ...middleware("m", options),
  });
  const cases: [object, RegExp][] = [
    [using({ "forwardauth.address": "http://sso" }), /forwardauth is not supported/],
    [using({ "digestauth.users": "a:b:c" }), /digestauth is not supported/],
    [using({ "plugin.geo.allow": "de" }), /plugin is not supported/],
    [using({ "basicauth.usersfile": "/users" }), /basicauth.usersfile is not supported/],
    [using({ "basicauth.users": ANN, "basicauth.headerfield": "X-User" }), /headerfield is not/],
    [using({ "basicauth.users": "" }), /its list is empty/],
    [using({ "basicauth.users": "ann:plain" }), /a user is NAME:HASH(?![^]*plain)/],
    [using({ "ipallowlist.sourcerange": "::1", "ipallowlist.ipstrategy.depth": 1 }), /depth is not/],
    [using({ "ipallowlist.sourcerange": "lan" }), /"lan" is not an IP network/],
    [using({ "headers.customrequestheaders.Host": "b" }), /host is not supported/],
    [using({ "chain.middlewares": "m" }), /too many middlewares/],
    [using({ "compress": true, "basicauth.users": ANN }), /in different ways/],
    [
      { ...using({ "basicauth.users": BOB }), ...AUTH, ...router("x", ADMIN, { middlewares: "m,auth" }) },
      /another one of its kind/,
    ],
    [
      { ...AUTH, ...router("x", ADMIN, { middlewares: "auth@file" }) },
      /auth@file would not be applied \(no label/,
    ],
    [router("x", ADMIN, { entrypoints: "vpn" }), /vpn may be private/],
    [router("x", ADMIN, { "tls.options": "clients@file" }), /TLS options/],
    [router("x", ADMIN, { middleware: "auth" }), /its option middleware/],
    [router("x", `${ADMIN} && ClientIP(\`10.0.0.0/8\`)`), /the condition ClientIP/],
    [router("x", `${ADMIN} && Header(\`a\`, \`b\`)`), /the condition Header/],
    [router("x", `${ADMIN} && !Method(\`PUT\`)`), /the condition !/],
    [router("x", `${A} && Path(\`/admin{rest:.*}\`)`), /Path with a pattern/],
    [{ ...AUTH, ...router("x", "PathPrefix(`/admin`)", { middlewares: "auth" }) }, /it names no host/],
  ];
  for (const [labels, note] of cases) {
    const alone = await read({ labels, ports: ["3000"] });
    // Another application may have the rest of the host.
    const kept = /private|condition|pattern|no host/.test(note.source)
      ? []
      : ["web a.test/admin prefix refused"];
    assert.deepEqual([alone.domains, alone.ports, alone.routes], [[], {}, kept], alone.notes);
    assert.match(alone.notes, note);
    const beside = await read({
      labels: { ...router("all", A, { priority: 1 }), ...labels },
      ports: ["3000"],
    });
    assert.deepEqual(
      [beside.ports, beside.routes],
      [{}, ["web a.test/", "web a.test/admin prefix refused"]],
      beside.notes,
    );
  }
  for (
    const labels of [
      { "traefik.frontend.auth.basic.users": ANN },
      router("x", "Host(", { middlewares: "sso" }),
    ]
  ) {
    const { domains, ports, routes } = await read({ labels: { ...HOST, ...labels }, ports: ["3000"] });
    assert.deepEqual([domains, ports, routes], [[], {}, []]);
  }
});

Deno.test("among routers for the same requests, the protected one wins", async () => {
  const guarded = (rule: string, options = {}) => ({
    ...AUTH,
    ...router("guarded", rule, { middlewares: "auth", ...options }),
  });
  const toHttps = {
    ...router("http", A, { entrypoints: "web", middlewares: "s" }),
    ...middleware("s", { "redirectscheme.scheme": "https" }),
  };
  const cases: [object, string[]][] = [
    [{ ...router("open", A, { priority: 99 }), ...guarded(A) }, ["web a.test/ users 2"]],
    [{ ...router("lan", `${A} && ClientIP(\`::1\`)`), ...guarded(A) }, ["web a.test/ users 2"]],
    [{ ...router("open", ADMIN), ...guarded(A, { priority: 99 }) }, ["web a.test/ users 2"]],
    [{ ...router("open", ADMIN), ...guarded(A) }, ["web a.test/admin prefix", "web a.test/ users 2"]],
    [{ ...router("open", A, { priority: 99 }), ...guarded(ADMIN) }, [
      "web a.test/",
      "web a.test/admin prefix users 2",
    ]],
    [{ ...router("open", A), ...guarded(`${A} && Method(\`POST\`)`) }, []],
    [{ ...toHttps, ...guarded(ADMIN) }, ["web a.test/admin prefix users 2"]],
  ];
  for (const [labels, expected] of cases) {
    const { routes, domains, notes } = await read({ labels });
    assert.deepEqual([routes, domains], [expected, []], notes);
  }
});

Deno.test("no other service gets a request that a router protects, by whatever rule", async () => {
  const site = (rule = A, options = {}) => ({ labels: router("site", rule, options) });
  const beside = async (web: object, rule: string, options = {}) => {
    const labels = { ...AUTH, ...router("x", rule, { middlewares: "auth", ...options }) };
    const { routes, domains } = await read(web, { labels });
    return [...domains, ...routes];
  };
  for (
    const hosts of [
      "HostRegexp(`^.+\\.test$`)",
      "HostRegexp(`{any:.+}`)",
      "Host(`*.test`)",
      "!Host(`b.test`)",
      "Method(`POST`)",
      "(Query(`a`, `b`) || Header(`a`, `b`))",
    ]
  ) {
    const rule = `${hosts} && PathPrefix(\`/admin\`)`;
    assert.deepEqual((await beside(site(), rule)).slice(0, 2), [
      "web a.test/",
      "web a.test/admin prefix refused",
    ], rule);
    assert.equal((await beside(site(A, { priority: 99 }), rule))[0], "a.test", rule);
    assert.doesNotMatch(
      `${await beside(site(ADMIN), hosts, { priority: 99 })}`,
      /a\.test(?!\/ refused)/,
      rule,
    );
  }
  assert.deepEqual(await beside(site(), "HostRegexp(`^.+\\.example$`)"), ["a.test"]);
  const toHttps = { entrypoints: "web", middlewares: "redirect@file" };
  assert.deepEqual(await beside(site(A, { tls: true }), "HostRegexp(`.+`)", toHttps), ["a.test"]);
  assert.deepEqual(await beside(site("Host(`*.test`) && Path(`/x`)"), A, { middlewares: "sso@file" }), [
    "web *.test/x exact",
    "web a.test/ refused",
  ]);
  assert.deepEqual(await beside(site(ADMIN, { priority: 5 }), A, { priority: 5 }), ["other a.test/ users 2"]);
  assert.deepEqual(await beside(site(ADMIN, { entrypoints: "web" }), A, { tls: true }), [
    "other a.test/ users 2",
  ]);
  const unlabelled = { ports: ["80"], "x-hypercore": { domains: ["a.test"] } };
  assert.equal(
    (await beside(unlabelled, ADMIN, { middlewares: "sso@file" })).at(-1),
    "other a.test/admin prefix refused",
  );
});

Deno.test("a router for several hosts leaves a site the requests that it has in Traefik", async () => {
  const http = { entrypoints: "web" }, https = { entrypoints: "websecure" };
  const everyHost = (options: object) =>
    router("x", "HostRegexp(`.+`)", { middlewares: "a@file", ...options });
  const dashboard = (entrypoints: string) =>
    router("x", "PathPrefix(`/api`)", { entrypoints, service: "api@internal", middlewares: "auth" });
  const cases: [site: object, other: object, isOpen: boolean][] = [
    [router("site", A), dashboard("traefik"), true],
    [router("site", A, https), dashboard("admin"), true],
    [router("site", A), dashboard("admin"), false],
    [router("site", A, https), dashboard("admin,websecure"), false],
    [router("site", A), router("x", "HostRegexp(`^.+\\.a\\.test$`)", { middlewares: "auth" }), true],
    [router("site", A), everyHost({ entrypoints: "web,websecure", priority: 1 }), true],
    [router("site", A, http), everyHost({ priority: 1 }), true],
    [router("site", A, http), everyHost({ priority: 1, tls: true }), false],
    [{ ...router("site", A, https), ...router("plain", A, http) }, everyHost(http), true],
    [router("site", A, http), everyHost(http), false],
  ];
  for (const [site, other, isOpen] of cases) {
    const { domains } = await read({ labels: site }, { labels: { ...AUTH, ...other } });
    assert.deepEqual(domains, isOpen ? ["a.test"] : [], JSON.stringify([site, other]));
  }
});

Deno.test("a router without entry points serves HTTPS if an entry point adds TLS", async () => {
  const traefik = (tls: boolean) => ({
    image: "traefik",
    profiles: ["traefik"],
    command: `--entrypoints.websecure.http.tls=${tls}`,
  });
  const isHookOpen = async (options: object, other?: object) => {
    const site = router("site", A, { middlewares: "auth", ...options });
    const { routes } = await read({
      labels: { ...AUTH, ...site, ...router("hook", `${A} && Path("/hook")`) },
    }, other);
    return routes.includes("web a.test/hook exact");
  };
  assert(await isHookOpen({ entrypoints: "websecure" }));
  assert(await isHookOpen({ tls: true }, traefik(true)));
  assert(!await isHookOpen({ tls: true }, traefik(false)));
});

Deno.test("a pattern of hosts is ruled out only by the plain labels at its ends", () => {
  const matches = (pattern: string) => mayMatchHost(pattern, "shop.example.org");
  for (
    const pattern of [
      "",
      "^x\\.net$|shop",
      "(?i)^SHOP\\.",
      "^(x\\.)?shop.example.orgs?$",
      "{a:\\w+}.example.org",
      "\\.or\\w",
    ]
  ) {
    assert(matches(pattern), pattern);
  }
  assert(!["^admin\\..+$", "{a:(x|y)}.example.net", "^(a|shop)\\.example\\.net$"].some(matches));
});

Deno.test("a service that labels restrict in any way gets no open name", async () => {
  const guard = (service: string) => ({ ...AUTH, ...router("x", A, { middlewares: "auth", service }) });
  const redirect = {
    ...router("http", "Host(`b.test`)", { entrypoints: "web", middlewares: "s" }),
    ...middleware("s", { "redirectscheme.scheme": "https" }),
  };
  const traefik = {
    image: "traefik",
    profiles: ["traefik"],
    command: "--entrypoints.web.http.middlewares=sso@file",
  };
  const cases: [web: object, other?: object][] = [
    [{}, { labels: guard("web-shop@docker") }],
    [{ labels: { [PORT]: 80 } }, { labels: guard("web") }],
    [{ labels: { [PORT]: 80 } }, { labels: { ...guard("web"), [PORT]: 80 } }],
    [{}, {
      labels: { ...guard("both"), "traefik.http.services.both.weighted.services[0].name": "web-shop" },
    }],
    [{ labels: { ...guard("web"), ...router("y", "Host(`b.test`)", { service: "elsewhere" }) } }],
    [{ labels: { ...guard("web"), ...redirect } }],
    [{
      labels: {
        ...guard("web"),
        ...redirect,
        ...prefixed("traefik.http.routers", { "x.tls": true, "http.entrypoints": "" }),
      },
    }],
    [{ labels: router("x", "HostRegexp(`.+`) && ClientIP(`::1`)") }],
    [{ labels: router("x", "ClientIP(") }],
    [{
      labels: {
        ...HOST,
        ...router("x", "HostRegexp(`.+`)", { middlewares: "m" }),
        ...middleware("m", { "headers.customrequestheaders.X-User": "" }),
      },
    }],
    [{ labels: { ...HOST, ...router("x", "Method(`PUT`)", { service: "noop@internal" }) } }],
    [{ labels: { "traefik.tcp.routers.x.middlewares": "lan" } }],
    [{ labels: { "traefik.enable": true } }, traefik],
  ];
  for (const [web, other] of cases) {
    const { domains, ports, routes } = await read({ ...web, ports: ["80"] }, other);
    assert.deepEqual(
      [domains, ports, routes.filter((each) => !/users/.test(each))],
      [[], {}, []],
      JSON.stringify([web, other]),
    );
  }
});

Deno.test("two services cannot have the same path, and domains drop no protection", async () => {
  await assert.rejects(
    read({ labels: HOST }, { labels: CADDY }),
    /a.example.org is also a route of the service web/,
  );
  const second = { "x-hypercore": { routes: [{ domain: "a.test", path: "/admin/" }] }, ports: ["80"] };
  await assert.rejects(
    read({ labels: router("x", ADMIN) }, second),
    /a.test\/admin is also a route of the service web/,
  );
  const labels = { ...AUTH, ...router("x", A, { middlewares: "auth" }) };
  await assert.rejects(
    read({ labels, ports: ["80"], "x-hypercore": { domains: ["a.test"] } }),
    /without this restriction/,
  );
});

Deno.test("Traefik's own service needs a profile, and its labels and flags still count", async () => {
  const traefik = {
    image: "traefik:v3",
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"],
    ports: ["443:8443", "10.0.0.1:80:80"],
    command: [
      "--providers.docker.exposedByDefault=false",
      "--entryPoints.tls.address=:8443",
      "--entryPoints.tls.http.middlewares=auth@docker",
      "--entryPoints.web.address=:80",
    ],
    labels: {
      "traefik.enable": true,
      ...AUTH,
      ...router("ui", "Host(`ui.test`)", { service: "api@internal" }),
    },
  };
  const on = (host: string, options = {}) => ({
    labels: { "traefik.enable": true, ...router(host, `Host(\`${host}\`)`, options) },
  });
  const services = {
    a: on("a"),
    b: on("b", { entrypoints: "web" }),
    c: { labels: router("c", "Host(`c`)") },
  };
  const { routes, templates } = await readServices({
    ...services,
    traefik: { ...traefik, profiles: ["traefik"] },
  });
  assert.deepEqual([routes, templates.flatMap(({ domains }) => domains)], [["a a/ users 2"], []]);
});

Deno.test("a rule's && binds before its ||, and its size is limited", () => {
  const terms = parseRule("Host(`a`) || Host(`b`) && Path(`/x/y`, `/z`) && PathPrefix(`/x`)");
  assert.deepEqual(terms.map(({ host, path }) => host + path), ["a/", "b/x/y"]);
  for (const rule of ["", "Host(a)", "Host(`a`) Host(`b`)", "(Host(`a`)", "Host(`a`) &"]) {
    assert.throws(() => parseRule(rule), /malformed/, rule);
  }
  assert.throws(() => parseRule("(".repeat(MAX_RULE_LENGTH + 1)), /too long/);
  assert.throws(() => parseRule(Array(9).fill("Method(`A`,`B`)").join("&&")), /too many alternatives/);
});
