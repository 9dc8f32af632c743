import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type PublishedPortSchema,
  VmSpawnRequestSchema,
  WorkloadStateSchema,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { HomeGroupSchema } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { NodeInfo, WorkloadInfo } from "./snapshot.ts";
import { visitorFindings } from "./visitor_findings.ts";

interface Setup {
  home?: string;
  /** The slot that fails back to the home node; by default, the slot of the service. */
  returning?: string;
  /** The only node on which it may run. */
  node?: string;
  /** What n1 holds. */
  way?: string;
  publish?: MessageInitShape<typeof PublishedPortSchema>[];
  ownPorts?: number[];
  ipv4OnlyPorts?: string[];
}

/** Returns the findings for the live nodes n1 and n2 and the failed n3, if the service runs on `hosts`. */
function lines(hosts: string[], setup: Setup = {}): string {
  const { way, publish = [{ hostPort: 80 }, { hostPort: 443 }], ownPorts, ipv4OnlyPorts = [] } = setup;
  const nodes = [1, 2, 3].map((n) => {
    const standings = way === undefined ? {} : { [way]: { fitness: 2, term: n === 1 ? 1 : undefined } };
    return fake<NodeInfo>({
      id: `n${n}`,
      name: `n${n}`,
      life: n < 3 ? "live" : "unreachable",
      tags: { "hc.entry": JSON.stringify({ standings, addresses: [] }) },
      probe: { addresses: [`10.0.0.${n}`, `2001:db8::${n}`, "172.17.0.1"], ipv4OnlyPorts },
    });
  });
  const replica = { application: "shop", service: "web", slotId: "web" };
  const request = create(VmSpawnRequestSchema, { replica, publish, ownPorts, node: setup.node });
  const state = create(WorkloadStateSchema, { status: "running", sourceRequest: request });
  const workloads = hosts.map((nodeId) => fake<WorkloadInfo>({ name: "web", nodeId, request, state }));
  const groups = [create(HomeGroupSchema, { slotIds: [setup.returning ?? replica.slotId] })];
  const homes = setup.home === undefined
    ? []
    : [{ application: "shop", nodeId: setup.home, isLost: false, groups }];
  return visitorFindings({ nodes: new Map(nodes.map((each) => [each.id, each])), workloads, homes })
    .map(({ status, subject, text, remedy }) => `${status} ${subject}: ${text}. ${remedy}`).join("\n");
}

Deno.test("check warns of ports whose service is not where its visitors arrive", () => {
  const way = "10.0.0.100";
  assert.match(
    lines(["n2"], { way }),
    /^warning shop: at port 80, 443, .* n1 has 10.0.0.100 and shop\/web runs on n2: .*move shop\/web --to n1.*$/,
  );
  assert.match(lines(["n2"], { way: "command" }), /^warning .* n1 runs the entry command/);
  assert.match(lines(["n2"], { publish: [{ hostPort: 25, hostAddress: "10.0.0.1" }] }), /^warning .*:25, /);
  assert.equal(lines(["n1"], { way }), "");
  assert.equal(lines(["n1", "n2"], { way }), "");
  for (const port of [{ hostAddress: "127.0.0.1" }, { hostAddress: "172.17.0.1" }, { proxyProtocol: true }]) {
    assert.equal(lines(["n2"], { way, publish: [{ hostPort: 25, ...port }] }), "");
  }
});

Deno.test("check warns of a port on an address that dies with its machine", () => {
  for (const proxyProtocol of [false, true]) {
    const publish = [{ hostPort: 25, hostAddress: "10.0.0.1", proxyProtocol }];
    assert.match(
      lines(["n1"], { publish }),
      /^warning shop: at port 10.0.0.1:25, .* would be unreachable if n1 died.*$/,
    );
    assert.equal(lines(["n1"], { publish, way: "10.0.0.1" }), "");
  }
});

Deno.test("without a floating address, check names the nodes that keep visitors' addresses", () => {
  assert.match(
    lines(["n2"]),
    /^ok shop: at port 80, 443, .* addresses of clients only if they connect to n2;/,
  );
  assert.equal(lines(["n1", "n2"]), "");
});

Deno.test("check names the ports that are relayed or proxied on the service's own node", () => {
  const ipv4OnlyPorts = ["443"];
  assert.match(
    lines(["n1"], { way: "2001:db8::9", ipv4OnlyPorts }),
    /^warning shop: at port 443, .* of IPv6 clients/,
  );
  assert.match(
    lines(["n1"], { way: "10.0.0.100", ipv4OnlyPorts }),
    /^ok shop: at port 443, .* of IPv6 clients/,
  );
  assert.match(lines(["n1"], { publish: [], ownPorts: [8080] }), /^ok shop: at port 8080, .*X-Forwarded-For/);
});

Deno.test("check advises no move that would keep a service from its home node", () => {
  const advice = (setup: Setup) => lines(["n2"], { way: "10.0.0.100", ...setup });
  assert.match(
    advice({ home: "n2" }),
    /\. if that lasts, make n1 its home node with "hypercore checkout shop /,
  );
  assert.match(advice({ home: "n3" }), /move shop\/web --to n3" once that node, its home node, is healthy/);
  assert.match(advice({ home: "n2", node: "n2" }), /send its clients to n2, which it cannot leave/);
  assert.match(advice({ home: "n1" }), /move shop\/web --to n1/);
  assert.match(advice({ home: "n2", returning: "db" }), /move shop\/web --to n1/);
});
