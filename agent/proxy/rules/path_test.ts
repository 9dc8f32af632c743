import assert from "node:assert/strict";
import { HostRules } from "./host_rules.ts";
import { normalPath } from "./path.ts";
import { openRule, type PathRule } from "./path_rule.ts";

function rulesOf(...rules: Partial<PathRule>[]): HostRules<string> {
  const host = new HostRules<string>();
  for (const rule of rules) {
    host.add({ ...openRule("a.test"), ...rule }, `${rule.path} ${rule.match ?? ""}`.trim());
  }
  return host;
}

Deno.test("a path has one normal form, which stays as it is", () => {
  const cases = {
    "/": "/",
    "/a/b/": "/a/b/",
    "//a///b": "/a/b",
    "/a/./b/../c": "/a/c",
    "/a/b/..": "/a/",
    "/../..": "/",
    "/%61/%2e%2E/%7e": "/~",
    "/a%2fb%3f": "/a%2Fb%3F",
    "/a\\b": "/a%5Cb",
    "/\xc3\xa4": "/%C3%A4",
    "/%2561": "/%2561",
    "/.well-known/a..b;c=1": "/.well-known/a..b;c=1",
  };
  for (const [path, normal] of Object.entries(cases)) {
    assert.deepEqual([normalPath(path), normalPath(normal)], [normal, normal], path);
  }
  for (const path of ["*", "a", "/%", "/%2", "/%zz", "/a%00", "/a#b"]) {
    assert.throws(() => normalPath(path), { status: 400 }, path);
  }
});

Deno.test("the longest path wins, by segments, as a text or exactly", () => {
  const rules = rulesOf(
    { path: "/" },
    { path: "/api" },
    { path: "/api", match: "exact" },
    { path: "/api/v2" },
    { path: "/doc", match: "prefix" },
  );
  const cases = {
    "/apis": "/",
    "/API/x": "/",
    "/api%2Fv2": "/",
    "/api": "/api exact",
    "/api/": "/api",
    "/api/v22": "/api",
    "/api/v2/x": "/api/v2",
    "/docs": "/doc prefix",
  };
  for (const [path, target] of Object.entries(cases)) {
    assert.equal(rules.match(path)?.chosen.target, target, path);
  }
  assert.equal(rulesOf({ path: "/api" }).match("/"), undefined);
});

Deno.test("every spelling of a protected path needs its protection", () => {
  const rules = rulesOf(
    { path: "/" },
    { path: "/desk", isRefused: true },
    { path: "/desk/open" },
    { path: "/a/b/", match: "prefix", isRefused: true },
    { path: "/stats", match: "exact", isRefused: true },
  );
  const isGuarded = (path: string) => rules.match(normalPath(path))!.guards.length > 0;
  const spellings = [
    ...["/desk", "/desk/x", "//desk", "/x/../desk", "/%64esk", "/desk/open/../x", "/DESK", "/DESK/open%2Fx"],
    ...[
      "/desk%2Fx",
      "/%2Fdesk",
      "/desk\\x",
      "/%5cdesk",
      "/%2564esk",
      "/desk;a=1/x",
      "/;a/desk",
      "/;a%2Fb/desk",
    ],
    ...["/desk%3Fx", "/desk.", "/desk%20/x", "/desk%09", "/de%C5%BFk", "/%EF%BD%84esk", "/.;/desk"],
    ...["/a/b", "/a;x/B/c", "/stats", "/stats/", "/Stats;x"],
  ];
  for (const path of spellings) assert(isGuarded(path), path);
  for (const path of ["/", "/desks", "/x/desk", "/desk/open/x", "/a/bc", "/stats/x", "/x%2Fy", "/a...b"]) {
    assert(!isGuarded(path), path);
  }
  for (const path of ["/x/..%2Fdesk", "/x/..;/desk", "/x;%5C..%5Cdesk", "/x/%252e%252e/desk", "/%25252564"]) {
    assert.throws(() => isGuarded(path), { status: 400 }, path);
    assert.deepEqual(rulesOf({ path: "/" }).match(path)?.guards, [], "nothing is at stake");
  }
});

Deno.test("a stripped prefix is no way around the protection of a service's path", () => {
  const rules = new HostRules<string>();
  const add = (target: string, rule: Partial<PathRule>) =>
    rules.add({ ...openRule("a.test"), ...rule }, target);
  add("api", { path: "/api", match: "prefix", stripPrefixes: ["/api"] });
  add("api", { path: "/api/desk", stripPrefixes: ["/api"], isRefused: true });
  add("api", { path: "/api/desk/open", stripPrefixes: ["/api"] });
  add("api", { path: "/v1", stripPrefixes: ["/v1"] });
  add("web", { path: "/" });
  const isGuarded = (path: string) => rules.match(path)!.guards.length > 0;
  for (const path of ["/api/desk", "/apidesk", "/v1/desk", "/v1/Desk;x/y"]) assert(isGuarded(path), path);
  for (const path of ["/api/x", "/api/desk/open", "/v1/x", "/desk"]) assert(!isGuarded(path), path);
});
