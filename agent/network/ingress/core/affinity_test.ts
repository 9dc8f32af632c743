import assert from "node:assert/strict";
import type { ServedPort } from "../../../cluster/core/routing/route_set.ts";
import { tcpPort } from "../../../spec/ports.ts";
import { affinityOf } from "./affinity.ts";

const ADDRESS = "10.0.0.100";
const HERE = { id: "a", nodeId: "n1", address: "", canSleep: false, isLocal: true };
const ELSEWHERE = { ...HERE, nodeId: "n2", isLocal: false };

function port(hostPort: number, fields: Partial<ServedPort> = {}): ServedPort {
  return { ...tcpPort(hostPort), containerPort: 1, hasProxyProtocol: false, targets: [HERE], ...fields };
}

function affinity(ports: ServedPort[], { isHome = false } = {}): number {
  return affinityOf({ ports, isHome, startsHere: () => false }, { subject: ADDRESS, isHolder: false });
}

Deno.test("web ports rank first, then a home with a port of its own, ports, and a home", () => {
  const many = Array.from({ length: 1_000 }, (_, at) => port(1_000 + at));
  const everywhere = port(7, { targets: [HERE, ELSEWHERE] });
  const descending = [
    affinity([port(80), port(443)]),
    affinity([port(440, { count: 10 })]),
    affinity(many, { isHome: true }),
    affinity([port(8443)], { isHome: true }),
    affinity(many),
    affinity([everywhere, port(8)]),
    affinity([everywhere], { isHome: true }),
    affinity([port(80, { protocol: "udp" })]),
    affinity([], { isHome: true }),
    affinity([]),
  ];
  assert.deepEqual(descending, [...new Set(descending)].sort((a, b) => b - a));
});

Deno.test("a port counts only if its clients' addresses depend on the ingress node", () => {
  for (const fields of [{ hostAddress: "127.0.0.1" }, { hasProxyProtocol: true }, { targets: [ELSEWHERE] }]) {
    assert.equal(affinity([port(443, fields)]), 0);
  }
  assert.equal(affinity([port(443, { hostAddress: ADDRESS })]), affinity([port(443)]));
});
