import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import type { ElectionState } from "../../../network/ingress/core/election.ts";
import { type DomainAddresses, ingressFindings } from "./ingress_findings.ts";
import type { NodeInfo } from "./snapshot.ts";

const FLOATING = "10.0.0.100", HOLDER = { fitness: 2, term: 1 }, STANDBY = { fitness: 2 };

/** Returns the findings for nodes n1, n2, … with these standings. The ingress node's machine has the floating address. */
function lines(nodes: Record<string, ElectionState>[], domains: DomainAddresses[] = []): string[] {
  const infos = nodes.map((standings, at) =>
    fake<NodeInfo>({
      id: `n${at + 1}`,
      name: `n${at + 1}`,
      life: "live",
      tags: { "hc.entry": JSON.stringify({ standings, addresses: [] }) },
      probe: {
        addresses: [
          `10.0.0.${at + 1}`,
          `2001:db8::${at + 1}`,
          ...standings[FLOATING]?.term ? [FLOATING] : [],
        ],
      },
    })
  );
  return ingressFindings({ nodes: new Map(infos.map((each) => [each.id, each])) }, domains)
    .map(({ status, subject, text, remedy }) => `${status} ${subject}: ${text}. ${remedy}`.trim());
}

Deno.test("check names the ingress node, and warns if no other node can take over", () => {
  assert.deepEqual(lines([{ [FLOATING]: HOLDER }, { [FLOATING]: STANDBY }]), [
    "ok 10.0.0.100: n1 holds it; n2 can take over.",
  ]);
  assert.deepEqual(lines([{ [FLOATING]: HOLDER }]), ["ok 10.0.0.100: n1 holds it."]);
  assert.match(
    lines([{ [FLOATING]: HOLDER }, {}])[0],
    /^warning .* "hypercore install --floating-address 10.0.0.100" on/,
  );
  assert.match(lines([{ [FLOATING]: { fitness: 0 } }, {}])[0], /^critical 10.0.0.100: no node holds it/);
  assert.deepEqual(lines([{ [FLOATING]: { fitness: 0 } }, { [FLOATING]: { ...STANDBY, keptBy: "n1" } }]), [
    "ok 10.0.0.100: n1 keeps it while its agent restarts.",
  ]);
});

Deno.test("check says what a node does not reach, but accepts a LAN without a router", () => {
  const warnings = (holder: Partial<ElectionState>, standby: Partial<ElectionState>) =>
    lines([{ [FLOATING]: { ...HOLDER, ...holder } }, { [FLOATING]: { ...STANDBY, ...standby } }]).slice(1)
      .join();
  assert.match(warnings({}, { router: "none" }), /^warning 10.0.0.100: on n2, this LAN has no default route/);
  assert.match(warnings({ router: "silent" }, { router: "silent" }), /on n1, n2, the router does not answer/);
  assert.match(warnings({ unreached: ["n2"] }, {}), /on n1, clients would not reach the workloads of n2\./);
  assert.equal(warnings({ router: "none" }, { router: "none", unreached: ["gone"] }), "");
});

Deno.test("a failing program is critical on the ingress node, and a warning on others", () => {
  const failing = { fitness: 1, problem: "it has failed" };
  assert.match(
    lines([{ command: HOLDER }, { command: failing }])[0],
    /^warning command: n1 runs it; on n2, it has failed/,
  );
  assert.match(
    lines([{ command: { ...failing, term: 1 } }, { command: failing }])[0],
    /^critical .* on n1, n2, it has failed/,
  );
});

Deno.test("check warns of a domain that leads to only one of several machines", () => {
  const warning = (nodes: Record<string, ElectionState>[], ipv4: string[], ipv6: string[] = []) =>
    lines(nodes, [{ domain: "shop.test", ipv4, ipv6 }]).find((line) => line.includes("shop.test"));
  const floating = [{ [FLOATING]: HOLDER }, { [FLOATING]: STANDBY }];
  assert.match(warning([{}, {}], ["10.0.0.2"])!, /^warning shop.test: it resolves only to n2 \(10.0.0.2\)/);
  assert.match(warning(floating, ["10.0.0.1"])!, /point it at the floating address 10.0.0.100$/);
  assert.match(
    warning(floating, [FLOATING], ["2001:db8::1"])!,
    /only to n1 \(2001:db8::1\).* a --floating-address/,
  );
  for (const ipv4 of [[], [FLOATING], ["10.0.0.1", "10.0.0.2"], ["192.0.2.7"]]) {
    assert.equal(warning(floating, ipv4), undefined);
  }
  assert.equal(warning([{}], ["10.0.0.1"]), undefined);
  assert.equal(warning([{ command: HOLDER }, { command: STANDBY }], ["10.0.0.1"]), undefined);
});
