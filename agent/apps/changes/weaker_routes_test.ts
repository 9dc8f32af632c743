import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import type {
  HttpRouteSchema,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type Service, ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { openedUrls, weakerRoutes } from "./weaker_routes.ts";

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
const header = (name: string, value: string, needsHttps = false) =>
  web({ responseHeaders: [{ name, value, needsHttps }] });
const hsts = (value: string, needsHttps = false) => header("Strict-Transport-Security", value, needsHttps);
const cors = (changes: object = {}) =>
  web({ cors: { origins: ["https://x.test"], allowedMethods: "GET, PUT", ...changes } });
const CSP = "content-security-policy";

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
    [header(CSP, "default-src 'self'"), web({}), `lose the response header ${CSP}`],
    [
      header(CSP, "default-src 'self'"),
      header(CSP, "default-src 'self'", true),
      `lose the response header ${CSP}`,
    ],
    [header(CSP, "default-src 'self'"), header(CSP, "default-src *"), `change the response header ${CSP}`],
    [web({}), header(CSP, ""), `lose the response header ${CSP}`],
    [hsts("max-age=600"), hsts("max-age=70"), "change the response header strict-transport-security"],
    [
      hsts("max-age=6; includeSubDomains"),
      hsts("max-age=7"),
      "change the response header strict-transport-security",
    ],
    [header("Server", ""), web({}), "stop hiding the response header server"],
    [
      web({}),
      header("Access-Control-Allow-Origin", "*"),
      "change CORS with the response header access-control-allow-origin",
    ],
    [web({}), cors(), "allow more origins by CORS"],
    [cors(), cors({ origins: ["*"] }), "allow more origins by CORS"],
    [cors(), cors({ originPatterns: ["x"] }), "allow more origins by CORS"],
    [
      cors({ origins: ["*"], allowsCredentials: true }),
      cors({ allowsCredentials: true }),
      "allow more origins by CORS",
    ],
    [cors(), cors({ allowsCredentials: true }), "allow credentials by CORS"],
    [cors(), cors({ allowedMethods: "DELETE" }), "allow more methods by CORS"],
    [cors(), cors({ allowedHeaders: "X-Key" }), "allow more request headers by CORS"],
    [cors(), cors({ exposedHeaders: "X-Key" }), "allow more response headers by CORS"],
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
    [web({}), header(CSP, "default-src 'self'")],
    [header(CSP, ""), web({})],
    [header("X-Version", "2"), web({})],
    [header("X-Frame-Options", "SAMEORIGIN"), header("x-frame-options", "DENY")],
    [hsts("max-age=70"), hsts("max-age=600; preload", true)],
    [cors(), web({})],
    [cors({ origins: ["*"] }), cors({ allowedMethods: "PUT" })],
    [web({}, { domain: "admin.test", ...office }), web({})],
    [web({}, { domain: "admin.test", ...office }), web({ domain: "old.test" })],
  ];
  for (const [present, restored] of cases) assert.deepEqual(weakerRoutes(present, restored), []);
});

Deno.test("a rollback that opens a private URL to the internet is named", () => {
  type Template = MessageInitShape<typeof VmSpawnRequestSchema>;
  const services = (template: Template) => [create(ServiceSchema, { name: "web", template })];
  const bare = { ports: { 80: 3000, 443: 3000 } };
  const published = (hostAddress: string, port = 3000) => ({
    ...bare,
    publish: [{ hostAddress, hostPort: 81, port }],
  });
  const cases: [Template, Template, number][] = [
    [bare, { ...bare, domains: ["a.test"] }, 1],
    [bare, { routing: { port: 3000, routes: [{ domain: "a.test" }] } }, 1],
    [bare, { ports: { 80: 3000 }, ownPorts: [80] }, 1],
    [bare, { routing: { port: 3000, routes: [{}], hasHostPort: true } }, 1],
    [bare, published(""), 1],
    [bare, published("127.0.0.1"), 0],
    [bare, published("", 22), 0],
    [bare, { routing: { port: 3000, routes: [{}] } }, 0],
    [bare, {}, 0],
    [published(""), published(""), 0],
    [{ ...bare, domains: ["a.test"] }, bare, 0],
  ];
  for (const [present, restored, count] of cases) {
    assert.equal(openedUrls(services(present), services(restored)).length, count, JSON.stringify(restored));
  }
});
