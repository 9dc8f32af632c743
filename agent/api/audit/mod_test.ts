import assert from "node:assert/strict";
import { type Client, createClient, createRouterTransport } from "@connectrpc/connect";
import { AuditService } from "../../../proto/gen/hypercore/v1/audit_pb.ts";
import { fake, fakeClients } from "../../../tests/support/fake.ts";
import type { AuditEntry } from "../../rpc/audit_entry.ts";
import { clusterAudit, type ClusterAuditOptions, localAudit, MAX_AUDIT_ENTRIES } from "./mod.ts";

/** Returns a node's audit log with one entry per time. */
function logOf(times: readonly number[]): ClusterAuditOptions["audit"] {
  const entries: AuditEntry[] = times.map((atMs) => ({
    atMs,
    who: "node/i2",
    from: "10.0.0.1",
    call: "PeerService/Evict",
    result: "ok",
  }));
  return { read: ({ limit }) => Promise.resolve(entries.slice(-limit)) };
}

function clientOf(service: ReturnType<typeof localAudit>): Client<typeof AuditService> {
  return createClient(
    AuditService,
    createRouterTransport((router) => void router.service(AuditService, service)),
  );
}

Deno.test("audit entries of all nodes are merged and limited in number", async () => {
  const count = 4_000;
  const even = Array.from({ length: count }, (_, i) => 2 * i);
  const other = clientOf(localAudit({ nodeName: "n2", audit: logOf(even.map((time) => time + 1)) }));
  const node = (name: string, rest = {}) => ({
    id: `i${name.slice(1)}`,
    name,
    life: "live",
    kind: "hypercore",
    ...rest,
  } as const);
  const nodes = [
    node("n1", { isSelf: true }),
    node("n2"),
    node("n3", { life: "failed" }),
    node("n4", { life: "left" }),
  ];
  const options = fake<ClusterAuditOptions>({
    nodeName: "n1",
    audit: logOf(even),
    core: { nodes: () => nodes },
    view: { node: () => nodes[1], nodeName: (id: string) => `n${id.slice(1)}` },
    network: { client: fakeClients(AuditService, () => other) },
  });
  const client = clientOf(clusterAudit(options));
  const all = await client.read({ limit: 1_000_000 });
  assert.equal(all.entries.length, MAX_AUDIT_ENTRIES);
  assert.deepEqual(all.entries.slice(-3).map(({ atMs, node }) => [Number(atMs), node]), [
    [2 * count - 3, "n2"],
    [2 * count - 2, "n1"],
    [2 * count - 1, "n2"],
  ]);
  assert.equal(all.entries[0].who, "node/n2");
  assert.deepEqual([all.truncated, Object.keys(all.missing)], [true, ["n3"]]);
  const one = await client.read({ node: "n2", limit: MAX_AUDIT_ENTRIES });
  assert.deepEqual([one.entries.length, one.truncated, one.missing], [count, false, {}]);
});
