import assert from "node:assert/strict";
import { HOST_GATEWAY } from "../engine.ts";
import type { EgressRule } from "../contract/network_rules.ts";
import { containerResolvConf, parseResolvConf, type ResolvConfOptions } from "./resolv_conf.ts";

const GATEWAY = "10.1.0.1", STUB = "nameserver 127.0.0.53\noptions edns0\nsearch lan\n";

function conf(own: string, options: ResolvConfOptions = {}): string {
  const host = { own, upstream: own === STUB ? "nameserver 10.0.0.2\n" : "", addresses: ["10.0.0.1"] };
  return containerResolvConf(host, { gateway: GATEWAY, ...options });
}

function servers(...args: Parameters<typeof conf>): string[] {
  return parseResolvConf(conf(...args)).servers;
}

Deno.test("resolv.conf has the agent's server, then the host's that guests reach", () => {
  assert.equal(conf(STUB), "nameserver 10.1.0.1\nsearch lan\noptions edns0\n");
  assert.equal(conf(""), "nameserver 10.1.0.1\n");
  assert.deepEqual(servers("nameserver fe80::1\nnameserver ::1\nnameserver 1.1.1.1\n"), [GATEWAY, "1.1.1.1"]);
  assert.deepEqual(
    servers("nameserver 169.254.169.254\n"),
    [GATEWAY, "169.254.169.254"],
    "as clouds have it",
  );
  assert.deepEqual(servers("nameserver 10.0.0.1\n"), [GATEWAY], "an address of the host");
  assert.equal(conf("options rotate ndots:2\n"), "nameserver 10.1.0.1\noptions ndots:2\n");
});

Deno.test("given name servers and the host's network take precedence", () => {
  assert.equal(conf(STUB, { dns: ["9.9.9.9"] }), "nameserver 9.9.9.9\nsearch lan\noptions edns0\n");
  const member = conf("nameserver 1.1.1.1\nsearch lan\n", { dns: [HOST_GATEWAY] });
  assert.equal(member, "nameserver 10.1.0.1\nsearch internal lan\n");
  assert.equal(conf(STUB, { networkMode: { type: "host" } }), STUB);
  assert.deepEqual(servers(STUB, { networkMode: { type: "host" }, dns: ["9.9.9.9"] }), ["9.9.9.9"]);
});

Deno.test("given search domains replace the host's", () => {
  const search = (options: ResolvConfOptions) => parseResolvConf(conf(STUB, options)).search;
  assert.deepEqual(search({ dns: [HOST_GATEWAY], dnsSearch: ["a.test"] }), ["internal", "a.test"]);
  assert.deepEqual(search({ networkMode: { type: "host" }, dnsSearch: ["a.test"] }), ["a.test"]);
  assert.deepEqual(search({ dnsSearch: ["."] }), []);
});

Deno.test("a guest whose egress rules exclude the agent's server asks the host's", () => {
  const ports = [{ from: 53, to: 53 }];
  const cases: [EgressRule, string][] = [
    [{ cidr: "0.0.0.0/0", protocol: "udp", ports }, GATEWAY],
    [{ cidr: "10.0.0.0/8", protocol: "any" }, GATEWAY],
    [{ cidr: "10.0.0.2/32", protocol: "udp", ports }, "10.0.0.2"],
    [{ cidr: "0.0.0.0/0", protocol: "udp", ports: [{ from: 443, to: 443 }] }, "10.0.0.2"],
  ];
  for (const [rule, server] of cases) {
    assert.deepEqual(servers(STUB, { networkRules: { egress: [rule] } }), [server]);
  }
});

Deno.test("an internet-only container gets no private name server and no search domain", () => {
  const own = "nameserver 192.168.1.1\nnameserver 1.1.1.1\nsearch office.example\n";
  const expected = `nameserver ${GATEWAY}\nnameserver 1.1.1.1\n`;
  assert.equal(conf(own, { networkRules: { isInternetOnly: true } }), expected);
});
