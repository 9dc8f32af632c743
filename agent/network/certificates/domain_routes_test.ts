import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import type { ServedPort } from "../../cluster/core/routing/route_set.ts";
import type { Route, RouteGroup } from "../../proxy/mod.ts";
import { tcpPort } from "../../spec/ports.ts";
import { DomainRoutes, type HeldCertificates, MAX_SECURED_DOMAINS, siblingsOf } from "./domain_routes.ts";

function withHttps(
  group: RouteGroup,
  covers: HeldCertificates["covers"],
  routes = new DomainRoutes(),
): RouteGroup {
  return routes.add(new Map([["a", group]]), { served: [], certificates: { names: new Set(), covers } }).get(
    "a",
  )!;
}

function domainsToSecure(group: RouteGroup): ReadonlySet<string> {
  const routes = new DomainRoutes();
  withHttps(group, () => false, routes);
  return routes.toSecure;
}

function route(id: string, hostPort: number, domains: string[]): Route {
  return { id, aliases: [], domains, hostPort, upstream: { kind: "tcp", hostname: "10.0.0.1", port: 80 } };
}

Deno.test("workloads with a certificate answer on both standard ports", () => {
  const routes = [
    route("a", 80, ["a.test"]),
    route("b", 443, ["b.test"]),
    route("c", 8080, ["c.test"]),
    route("d", 80, ["d.test"]),
    ...[80, 443].map((port) => route("e", port, ["e.test"])),
  ];
  const down = { id: "f", aliases: [], domains: ["f.test"], hostPort: 80, reason: "is starting" };
  const set = { routes, outages: [down] };
  assert.deepEqual([...domainsToSecure(set)], ["a.test", "b.test", "d.test", "e.test", "f.test"]);
  const full = withHttps(set, ({ id }) => id !== "d");
  assert.deepEqual(full.routes.slice(routes.length), [{ ...routes[0], hostPort: 443 }]);
  assert.deepEqual(full.outages, [down, { ...down, hostPort: 443 }]);
  const terminator = { ...route("own", 443, []), ownsPort: true };
  assert.deepEqual(domainsToSecure({ routes: [...routes, terminator] }), new Set());
});

Deno.test("services with a certificate answer on both standard ports, with their replicas", () => {
  const replica = route("g1", 80, []);
  const service = { ...route("app/g", 80, ["g.test"]), replicas: [{ id: "g1", slot: 1 }] };
  const set = { routes: [replica], services: [service] };
  assert.deepEqual([...domainsToSecure(set)], ["g.test"]);
  const full = withHttps(set, () => true);
  assert.deepEqual(full.routes, [replica, { ...replica, hostPort: 443 }]);
  assert.deepEqual(full.services, [service, { ...service, hostPort: 443 }]);
  assert.equal(withHttps(set, () => false), set);
});

Deno.test("www.example.org and example.org redirect to the one that a workload has", () => {
  const domains = [
    "example.org",
    "www.shop.co.uk",
    "both.org",
    "www.both.org",
    "app.example.org",
    "*.any.org",
  ];
  assert.deepEqual(
    [...siblingsOf(new Set(domains))],
    [["www.example.org", "example.org"], ["shop.co.uk", "www.shop.co.uk"]],
  );
});

Deno.test("rule 8: the number of domains with certificates is limited", () => {
  const domains = Array.from({ length: MAX_SECURED_DOMAINS + 1 }, (_, i) => `${i}.test`);
  assert.equal(domainsToSecure({ routes: [route("a", 443, domains)] }).size, MAX_SECURED_DOMAINS);
});

Deno.test("the many domains of one tenant take no certificate from another site", () => {
  const many = Array.from({ length: MAX_SECURED_DOMAINS }, (_, i) => `${i}.acme.test`);
  const secured = domainsToSecure({ routes: [route("a", 443, many), route("b", 443, ["www.shop.test"])] });
  assert.deepEqual([secured.size, secured.has("www.shop.test")], [MAX_SECURED_DOMAINS, true]);
});

Deno.test("unchanged routes follow a new certificate, and a workload that publishes port 443", () => {
  const routes = new DomainRoutes(), none = new Map();
  withHttps({ routes: [route("a", 80, ["a.test"])] }, () => false, routes);
  const certificates = { names: new Set(["a.test"]), covers: () => true };
  const portsWith = (served: ServedPort[]) =>
    routes.add(none, { served, certificates }).get("a")?.routes.map(({ hostPort }) => hostPort);
  assert.deepEqual([portsWith([]), portsWith([])], [[80, 443], undefined]);
  assert.deepEqual(portsWith([fake<ServedPort>({ ...tcpPort(443), hostAddress: undefined })]), [80]);
  assert.equal(routes.toSecure.size, 0);
  assert.deepEqual([portsWith([]), [...routes.toSecure]], [[80, 443], ["a.test"]]);
});
