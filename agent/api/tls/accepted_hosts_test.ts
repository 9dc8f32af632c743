import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { pem } from "../../cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../cluster/peer/make_certificate.ts";
import type { AgentConfig } from "../../config.ts";
import { AcceptedHosts } from "./accepted_hosts.ts";

function hostsOn(host: string): AcceptedHosts {
  const hosts = new AcceptedHosts({
    nodeName: "N1",
    grpcBindAddr: { host, port: 8000 },
    httpBindAddr: { host: "127.0.0.1", port: 8001 },
    cluster: { advertise: { host: "198.51.100.1", port: 7946 } },
    entry: fake<NonNullable<AgentConfig["entry"]>>({ addresses: ["192.0.2.100"] }),
  });
  hosts.update({ baseDomain: "apps.test", interfaceAddresses: ["192.0.2.7"] });
  return hosts;
}

function certificateFor(...names: string[]): string {
  const dates = { notBefore: new Date("2026-01-01"), notAfter: new Date("2036-01-01") };
  return pem("CERTIFICATE", makeCertificate({ key: makeKey(), names, ...dates }));
}

Deno.test("a wildcard bind address accepts all of the machine's addresses", () => {
  assert(hostsOn("0.0.0.0").has("192.0.2.7"));
  assert(!hostsOn("127.0.0.1").has("192.0.2.7"));
});

Deno.test("the node's name, and its advertised and floating addresses are accepted", () => {
  const hosts = hostsOn("0.0.0.0");
  for (const host of ["n1", "198.51.100.1", "192.0.2.100"]) assert(hosts.has(host), host);
  for (const host of ["web.apps.test", "198.51.100.2"]) assert(!hosts.has(host), host);
});

Deno.test("the names in the current certificate are accepted, and no others", () => {
  const hosts = hostsOn("0.0.0.0");
  const chain = certificateFor("API.example.test", "*.nodes.test", "203.0.113.1", "2001:db8::1");
  hosts.setCertificate("http", pem("PRIVATE KEY", makeKey()) + chain + certificateFor("authority.test"));
  for (const host of ["api.example.test", "n1.nodes.test", "203.0.113.1", "2001:db8:0::1"]) {
    assert(hosts.has(host), host);
  }
  const others = [
    "nodes.test",
    "a.b.nodes.test",
    "xnodes.test",
    ".example.test",
    "authority.test",
    "a\0",
    "::2",
  ];
  for (const host of others) assert(!hosts.has(host), host);
  hosts.setCertificate("http", certificateFor("new.test"));
  assert(hosts.has("new.test"));
  assert(!hosts.has("api.example.test"));
});
