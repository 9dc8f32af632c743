import assert from "node:assert/strict";
import { openRule } from "../../proxy/rules/path_rule.ts";
import { planServices, Serving } from "../core/routing/service_plan.ts";
import { protectionsVersion, type StoredService, withStoredRoutes } from "./service_rules.ts";

const FIRST = [{ ...openRule("a.test"), allow: ["::1"] }],
  SECOND = [{ ...openRule("b.test"), allow: ["::2"] }];

function stored(name: string, rules: StoredService["rules"], ...replicaIds: string[]): StoredService {
  return { id: `shop/${name}`, aliases: [], hostPorts: [80], rules, replicaIds };
}

/** Returns the service of replicas with these ids, each of a later revision than the one before. Only `open` has no rules. */
function serviceOf(ids: string[], serving?: typeof FIRST) {
  const replicas = ids.map((id, index) => ({
    ...{
      id,
      application: "shop",
      service: "web",
      revision: `${index + 1}-a`,
      slot: index + 1,
      createdAtMs: 0,
    },
    ...{ isSticky: false, isRunning: true, isHealthy: true, hostPorts: [80], ownPorts: [] },
    ...(id === "open" ? { domains: ["open.test"] } : { domains: [], hasRules: true }),
  }));
  const [service] = withStoredRoutes(planServices(replicas, new Serving()).services, {
    revisions: [
      serving ? [stored("web", serving)] : [],
      [stored("web", FIRST, "first", "first-too")],
      [stored("web", SECOND, "second")],
    ],
  });
  return [service.rules, service.domains, service.replicas.map(({ id }) => id)];
}

Deno.test("no replica gets a request that has not passed its own rules", () => {
  assert.deepEqual(serviceOf(["open"]), [undefined, ["open.test"], ["open"]]);
  assert.deepEqual(serviceOf(["open", "first"]), [FIRST, ["a.test"], ["open", "first"]]);
  assert.deepEqual(serviceOf(["first", "open"], FIRST), [FIRST, ["a.test"], ["first", "open"]]);
  assert.deepEqual(serviceOf(["first", "first-too"]), [FIRST, ["a.test"], ["first", "first-too"]]);
  assert.deepEqual(serviceOf(["first", "second"], FIRST), [SECOND, ["b.test"], ["second"]]);
  assert.deepEqual(serviceOf(["first", "unknown"], FIRST), [FIRST, ["a.test"], ["first"]]);
  assert.deepEqual(serviceOf(["unknown"]), [[], [], []]);
});

Deno.test("a replica that is left from before a protection serves only behind it", () => {
  assert.deepEqual(serviceOf(["open"], FIRST), [FIRST, ["a.test"], ["open"]]);
});

Deno.test("rule 7e: a replica gets no path that its revision protects for another service", () => {
  const revisions = ["/old", "/new"].map((path, at) => [
    stored("web", [openRule("a.test")], `web${at + 1}`),
    stored("admin", [{ ...FIRST[0], path }], `admin${at + 1}`),
  ]);
  const routesWith = (...ids: string[]) => {
    const planned = ids.map((id) => ({
      ...{ id: `shop/${id.slice(0, -1)}`, aliases: [], domains: [], createdAtMs: 1, hostPort: 80 },
      ...{ isSticky: false, ownsPort: false, isStandby: false, replicas: [{ id, slot: 1 }], ruledIds: [id] },
    }));
    return withStoredRoutes(planned, { revisions })
      .map(({ rules, replicas }) => `${rules![0].path} ${replicas[0]?.id ?? "none"}`).join(", ");
  };
  assert.equal(routesWith("web1", "admin1"), "/ web1, /old admin1");
  assert.equal(routesWith("web1", "admin2"), "/ web1, /new admin2, /old none");
  assert.equal(routesWith("web2", "admin1"), "/ web2, /old admin1, /new none");
  assert.equal(routesWith("web2", "admin2"), "/ web2, /new admin2");
  assert.equal(routesWith(), "/ none, /old none");
});

Deno.test("a service without replicas keeps its plain domains too", () => {
  const revisions = [[{ ...stored("web", undefined), domains: ["a.test"] }]];
  assert.deepEqual(withStoredRoutes([], { revisions }).map(({ domains }) => domains), [["a.test"]]);
});

Deno.test("excluded paths and headers of requests count as protections", () => {
  const versions = [
    {},
    { excluded: [{ path: "/admin", match: "prefix" as const }] },
    ...["x-user", "x-role"].map((name) => ({ requestHeaders: [{ name, value: "" }] })),
  ].map((rule) => protectionsVersion([{ id: "shop/web", rules: [{ ...openRule("a.test"), ...rule }] }]));
  assert.equal(new Set(versions).size, versions.length);
});
