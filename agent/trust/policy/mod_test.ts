import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { Registry } from "prom-client";
import {
  ClusterEvent,
  type ClusterMessage,
  PolicyQuerySchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { TEST_CONFIG } from "../../../tests/cluster/nodes.ts";
import { ClusterPolicies } from "../../scheduling/placement/cluster_policies.ts";
import { decodeClusterMessage, encodeClusterMessage, unwrap } from "../../rpc/cluster_messages.ts";
import { parseSpawn } from "../../spec/mod.ts";
import { request } from "../../workloads/testing.ts";
import { openPolicies } from "./mod.ts";
import { candidate } from "./testing.ts";

Deno.test("policy queries use the current policy", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-policies-" });
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const file = `${dir}/cluster.json`;
  const write = (maxCores: number) =>
    Deno.writeTextFile(file, `{"name":"p","mode":"enforce","permissions":{"max_cores":${maxCores}}}`);
  await write(1);
  let reload = () => {};
  const changed = Promise.withResolvers<void>();
  const candidates = () => [candidate(), candidate({ name: "n2" })];
  const policies = await openPolicies({
    config: { ...TEST_CONFIG, clusterPolicyFile: file, dataDir: dir },
    nodeId: "id-n1",
    candidates,
    log: silentLog,
    registry: new Registry(),
    onReload: (listener) => {
      reload = listener;
      return () => {};
    },
  });
  stack.defer(() => policies[Symbol.asyncDispose]!());
  const cluster = new ClusterPolicies({
    nodeId: "id-n1",
    nodeName: "n1",
    gate: policies.gate,
    nodes: { list: candidates },
    log: silentLog,
    requests: {
      find: (id) => Promise.resolve(id === "web" ? { id, request: request({ cores: 2 }) } : undefined),
    },
  });
  const decision = async () => {
    const query = create(PolicyQuerySchema, { policyType: "SCHEDULING", workloadId: "web" });
    const payload = encodeClusterMessage(ClusterEvent.POLICY_QUERY, PolicyQuerySchema, query);
    const answer = await cluster.answer(decodeClusterMessage(payload) as ClusterMessage);
    return unwrap(decodeClusterMessage(answer!) as ClusterMessage, PolicyQuerySchema)!.context;
  };
  assert.equal((await decision()).decision, "REFUSE");
  assert.equal((await decision()).node, "n1");
  policies.store.changes.listen(changed.resolve);
  await write(2);
  reload();
  await changed.promise;
  assert.equal((await decision()).decision, "ADMIT");
  assert.deepEqual(
    policies.gate.admit(
      undefined,
      parseSpawn(request({ cores: 2 }), {
        nodeName: "n1",
        reservedPorts: new Set(),
      }),
    ),
    {},
  );
});
