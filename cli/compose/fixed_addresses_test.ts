import assert from "node:assert/strict";
import { errorOf, readFiles } from "./testing.ts";

const IPAM = "ipam: {config: [{subnet: 10.5.0.0/24, gateway: 10.5.0.1}]}";

function project({ web = "", network = IPAM }) {
  return {
    "web.env": "DB=10.5.0.2",
    "compose.yaml": `
      services:
        db: {image: x, networks: {lan: {ipv4_address: 10.5.0.2}}}
        web: {image: x, ${web}}
      networks: {lan: {${network}}}`,
  };
}

Deno.test("a fixed address is refused if another setting names it", async () => {
  for (
    const [web, message] of [
      [
        "command: [ping, '10.5.0.2:80']",
        /ipv4_address: .*web\.command\[1\] relies on 10\.5\.0\.2; use the name db/,
      ],
      ["env_file: web.env", /the variable DB of web relies/],
      ["dns: 10.5.0.2", /remove that entry/],
      ["extra_hosts: ['host:10.5.0.1']", /gateway: .*host-gateway/],
      ["environment: {PROXIES: 10.5.0.0/24}", /subnet: .*PROXIES relies/],
    ] as const
  ) assert.match(await errorOf(project({ web })), message);
  const { noteTexts } = await readFiles(project({ web: "command: [10.5.0.20, 110.5.0.2]" }));
  assert.match(noteTexts.join("\n"), /ipv4_address: it has no effect/);
});

Deno.test("a network is refused if it would lack its addresses or protections", async () => {
  for (
    const [network, message] of [
      ["driver: macvlan", /macvlan is not supported.*network_mode: host/],
      ["driver: ipvlan", /ipvlan is not supported/],
      ["external: true", /ipv4_address: fixed IP addresses are not supported/],
      ["driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}", /in each entry of ports/],
      ["driver_opts: {com.docker.network.bridge.enable_icc: false}", /separate networks/],
    ] as const
  ) assert.match(await errorOf(project({ network })), message);
});

Deno.test("a fixed address is refused if a mounted configuration file names it", async () => {
  const upstream = "proxy_pass http://10.5.0.2:80;";
  const withConfig = project({ web: "configs: [site]" });
  withConfig["compose.yaml"] += "\n      configs: {site: {file: ./nginx/site.conf}}";
  const mounting = ["./nginx:/etc/nginx", "./nginx/site.conf:/site.conf:ro"]
    .map((mount) => project({ web: `volumes: ["${mount}"]` }));
  for (const files of [...mounting, withConfig]) {
    assert.match(
      await errorOf({ ...files, "nginx/site.conf": upstream }),
      /ipv4_address: .*nginx\/site\.conf relies on 10\.5\.0\.2; use the name db instead/,
    );
  }

  const { noteTexts } = await readFiles({
    ...project({ web: 'volumes: [".:/app:ro"]' }),
    "nginx/site.conf": `# ${upstream}\nproxy_pass http://db; # was 10.5.0.2`,
    "nginx/access.log": "10.5.0.2 GET /",
  });
  assert.match(noteTexts.join("\n"), /ipv4_address: it has no effect/);
});
