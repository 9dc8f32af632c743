import assert from "node:assert/strict";
import { readFiles } from "../testing.ts";

Deno.test("a service with only internal networks has only the ports that x-hypercore opens", async () => {
  const { application, internalNetworks, noteTexts } = await readFiles({
    "compose.yaml": `
services:
  db: {image: db, networks: [back], ports: ["5432:5432", 80, {target: 81, published: 81, app_protocol: grpc}]}
  web: {image: web, networks: [back, default], ports: ["8080:80"]}
  site: {image: site, networks: [back], ports: ["8081:80"], x-hypercore: {domains: [a.example]}}
  mail: {image: mail, networks: [back], ports: ["26:26", {target: 25, published: 25, x-hypercore: {public: true}}]}
  tool: {image: tool, networks: [other], ports: ["27:27"]}
networks: {back: {internal: true}, other: {external: true, internal: true}}`,
  });
  const open = application.services.map(({ template: { publish, ports, ownPorts, http2Ports } }) =>
    [...publish.map(({ hostPort }) => hostPort), ...Object.keys(ports), ...ownPorts, ...http2Ports].join()
  );
  assert.deepEqual(open, ["", "8080", "80,443", "25", ""]);
  assert.deepEqual(new Set(internalNetworks), new Set(["shop_back"]));
  assert.match(noteTexts.join("\n"), /services.db.ports: as in Docker, .* publishes no port/);
});
