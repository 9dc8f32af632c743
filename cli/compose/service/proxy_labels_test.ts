import assert from "node:assert/strict";
import { readFiles } from "../testing.ts";

const ROUTER = "traefik.http.routers.web", HOST = { [`${ROUTER}.rule`]: "Host(`a.example.org`)" };
const PORT = "traefik.http.services.web.loadbalancer.server.port";
const CADDY = { caddy: "a.example.org", "caddy.reverse_proxy": "{{upstreams 3000}}" };

async function read(web: object, other: object = {}) {
  const services = { web: { image: "web", ...web }, other: { image: "other", ...other } };
  const { application, notes } = await readFiles({ "compose.yaml": JSON.stringify({ services }) });
  const { domains, ports } = application.services[0].template!;
  return { domains, ports, notes: notes.join("\n") };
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

Deno.test("a host is not served if its proxy would do more than forwarding", async () => {
  const admin = { "traefik.http.routers.admin.rule": "Host(`a.example.org`) && PathPrefix(`/admin`)" };
  const cases: [labels: object, note: RegExp, other?: object][] = [
    [{ ...HOST, "traefik.enable": false }, /only HTTP host names and ports/],
    [{ ...HOST, [`${ROUTER}.middlewares`]: "auth@file" }, /middleware auth@file would not be applied/],
    [{ ...HOST, [`${ROUTER}.entrypoints`]: "vpn" }, /vpn may be private/],
    [{ ...HOST, [`${ROUTER}.tls.options`]: "clients@file" }, /TLS options/],
    [{ ...HOST, ...admin }, /another route has the same host[^]*other conditions than Host/],
    [{ ...HOST, [PORT]: 70_000 }, /70000 is not a port/],
    [{ [`${ROUTER}.rule`]: "Host(`a..b`)" }, /because of "a\.\.b"/],
    [{ ...CADDY, "caddy.basic_auth.admin": "hash" }, /basic_auth.admin would not be applied/],
    [HOST, /another route has the same host/, { labels: CADDY }],
    [HOST, /other publishes port 80 or 443/, { ports: ["443:443"] }],
  ];
  for (const [labels, note, other] of cases) {
    const { domains, ports, notes } = await read({ labels }, other);
    assert.deepEqual([domains, ports], [[], {}], notes);
    assert.match(notes, note);
  }
});
