import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import type { HttpRouteSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type Service, ServiceSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { weakerRoutes } from "./weaker_routes.ts";

type Route = MessageInitShape<typeof HttpRouteSchema>;

function service(name: string, ...routes: Route[]): Service {
  const routing = { port: 80, routes: routes.map((route) => ({ domain: "a.test", ...route }) as Route) };
  return create(ServiceSchema, { name, template: { routing } });
}

const web = (...routes: Route[]) => [service("web", ...routes)];
const plain = [create(ServiceSchema, { name: "web", template: { ports: { 80: 80 } } })];
const user = (letter: string) => `ann:{SHA}${letter.repeat(27)}=`;
const office = { allow: ["10.1.0.0/16"] };
const admin = { path: "/admin", ...office };

Deno.test("each protection that a rollback would weaken is named", () => {
  const cases: [Service[], Service[], string][] = [
    [web(office), web({}), "lose its allow list"],
    [web(office), plain, "lose its allow list"],
    [web(office), web({ domain: "b.test" }), "lose its allow list"],
    [web(office), [service("renamed", {})], "lose its allow list"],
    [web(office), web(office, { path: "/open" }), "lose its allow list"],
    [web({ domain: "*.a.test", ...office }), web({ domain: "x.a.test" }), "lose its allow list"],
    [web({}, admin), web({}), "lose its allow list"],
    [web({}, admin), web({}, { ...admin, match: "exact" }), "lose its allow list"],
    [web({}, { ...admin, match: "prefix" }), web({}, admin), "lose its allow list"],
    [web(office), web({ allow: ["10.1.0.0/15"] }), "also admit 10.1.0.0/15"],
    [web({ users: [user("A")] }), web(office), "lose its password"],
    [web({ users: [user("A")] }), web({ users: [user("E")] }), "accept an earlier user or password"],
    [web({}, { path: "/x", isRefused: true }), web({}), "no longer be blocked"],
    [web({ excluded: [{ path: "/x" }] }), web({}), "serve its excluded paths"],
    [web({ requestHeaders: [{ name: "X-User" }] }), web({}), "let clients set the header x-user"],
  ];
  for (const [present, restored, loss] of cases) {
    assert.deepEqual(weakerRoutes(present, restored).map((each) => each.split(" would ")[1]), [loss]);
  }
  assert.deepEqual(weakerRoutes(web({}, admin), web({})), [
    'the route a.test/admin of "web" would lose its allow list',
  ]);
});

Deno.test("routes that stay, get stricter or vanish are not weaker", () => {
  const cases: [Service[], Service[]][] = [
    [web({}, admin), web({}, admin)],
    [plain, web(office)],
    [web(office), web({ allow: ["10.1.2.0/24", "10.1.3.4"] })],
    [web({ users: [user("A"), user("E").replace("ann", "bob")] }), web({ users: [user("A")] })],
    [web(office), web({ isRefused: true })],
    [web(office), []],
    [web({}, { domain: "admin.test", ...office }), web({})],
    [web({}, { domain: "admin.test", ...office }), web({ domain: "old.test" })],
  ];
  for (const [present, restored] of cases) assert.deepEqual(weakerRoutes(present, restored), []);
});
