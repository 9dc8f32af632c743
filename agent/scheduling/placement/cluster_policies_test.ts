import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  ClusterEvent,
  NodeStateResponseSchema,
  PolicyQuerySchema,
  type VmSpawnRequest,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import type { ListedInstance, NodeSummary } from "../../cluster/core/reads.ts";
import { member, spawnRequest, workload } from "../../cluster/core/testing.ts";
import type { Candidate } from "../../trust/policy/candidates.ts";
import { PolicyGate } from "../../trust/policy/gate.ts";
import { PolicyParser } from "../../trust/policy/parse.ts";
import { candidate, placed } from "../../trust/policy/testing.ts";
import type { PolicyFile } from "../../trust/policy/convert.ts";
import { decodeClusterMessage, encodeClusterMessage, unwrap } from "../../rpc/cluster_messages.ts";
import { ClusterPolicies, PolicyNodes } from "./cluster_policies.ts";

const parser = new PolicyParser();
const textOf = (file: Partial<PolicyFile>) => JSON.stringify({ name: "own", mode: "enforce", ...file });

function policiesOf(cluster: Partial<PolicyFile> | undefined, nodes: Candidate[]) {
  const current = cluster &&
    { ...parser.parse(textOf({ name: "site", ...cluster }), "f"), source: "f", loadedAtMs: 0 };
  const gate = new PolicyGate({
    store: {
      current,
      parse: (text) => Promise.resolve(parser.parse(text, "of the request")),
      named: (name) => Promise.resolve(parser.parse(textOf({ name, rules: { not_nodes: ["n1"] } }), name)),
    },
    nodeId: "id-n1",
    candidates: () => nodes,
    log: silentLog,
    elapsedMs: () => 0,
  });
  return new ClusterPolicies({
    nodeId: "id-n1",
    nodeName: "n1",
    gate,
    nodes: { list: () => nodes },
    log: silentLog,
    requests: {
      find: (id) => Promise.resolve(id === "web" ? { id: "w1", request: spawnRequest() } : undefined),
    },
  });
}

const nodes = ["n1", "n2", "n3"].map((name, i) => candidate({ name, pricePerGb: 0.01 + 0.02 * i }));

async function verdicts(policies: ClusterPolicies, request: VmSpawnRequest, id?: string) {
  const judged = await policies.judge(request, { id });
  const judge = ({ id, name, tags }: Candidate) =>
    judged.policy?.judge(request, { id, name, tags, cordoned: false, sameImage: 0, workloads: 0 }, undefined);
  return { ...judged, of: nodes.map(judge) };
}

Deno.test("a named spawn policy is sent as text and restricts the cluster's", async () => {
  const policies = policiesOf({ rules: { max_price_per_gb: 0.04 } }, nodes);
  const { request, of: [n1, n2, n3] } = await verdicts(policies, spawnRequest({ policy: "elsewhere" }));
  assert.match(JSON.stringify(n1), /rules\.not_nodes/);
  assert.ok(n2 !== undefined && "score" in n2);
  assert.match(JSON.stringify(n3), /rules\.max_price_per_gb: price per GB is 0\.05/);
  assert.equal(request.policy, "");
  assert.equal(JSON.parse(request.policyJson).name, "elsewhere");
  const loose = await verdicts(
    policies,
    spawnRequest({ policyJson: textOf({ rules: { max_price_per_gb: 9 } }) }),
  );
  assert.match(JSON.stringify(loose.of[2]), /max_price_per_gb/);
});

Deno.test("without a policy nothing is evaluated", async () => {
  const { policy, request } = await verdicts(policiesOf(undefined, nodes), spawnRequest());
  assert.deepEqual([policy, request.policyJson], [undefined, ""]);
});

Deno.test("a request denied everywhere is rejected before asking any node", async () => {
  const crowded = [
    candidate({ workloads: [placed({ id: "w1", labels: { team: "a" } })] }),
    ...nodes.slice(1),
  ];
  const quota = { permissions: { quotas: [{ label: "team", max_workloads: 1 }] } };
  const policies = policiesOf(quota, crowded);
  const request = spawnRequest({ labels: { team: "a" } });
  await assert.rejects(policies.judge(request, {}), {
    code: "denied",
    message: /this value of "team" has 1 of 1/,
  });
  assert.ok((await verdicts(policies, request, "w1")).of.every((each) => each && "score" in each));
});

Deno.test("upstream nodes get no workloads with network rules", async () => {
  const foreign = [candidate(), candidate({ name: "n2", isForeign: true }), candidate({ name: "n3" })];
  const { of: [, n2, n3] } = await verdicts(policiesOf({ network: { egress: [] } }, foreign), spawnRequest());
  assert.match(JSON.stringify(n2), /network: it does not enforce network policies/);
  assert.ok(n3 && "score" in n3);
});

Deno.test("policy queries are answered for workloads of any node", async () => {
  const policies = policiesOf({ rules: { max_price_per_gb: 0.005 } }, nodes);
  const query = create(PolicyQuerySchema, { policyType: "SCHEDULING", workloadId: "web" });
  const message = decodeClusterMessage(
    encodeClusterMessage(ClusterEvent.POLICY_QUERY, PolicyQuerySchema, query),
  );
  assert.ok(!(message instanceof Error));
  const answer = decodeClusterMessage((await policies.answer(message))!);
  assert.ok(!(answer instanceof Error));
  const { context } = unwrap(answer, PolicyQuerySchema)!;
  assert.deepEqual([context.decision, context.node], ["REFUSE", "n1"]);
  assert.match(context["reason.0"], /price per GB/);
});

function node(id: string, init: Partial<NodeSummary> = {}): NodeSummary {
  const header = create(NodeStateResponseSchema, { node: { id } });
  const base = { isSelf: false, kind: "hypercore", life: "live", workloads: 0, isVerified: true } as const;
  return { id, name: `name-${id}`, header, member: member(id), ...base, ...init };
}

function instance(id: string, nodeId: string, init: Partial<ListedInstance> = {}): ListedInstance {
  const sourceRequest = spawnRequest({ labels: { app: id } });
  const base = { nodeName: `name-${nodeId}`, isSelf: false, isLive: true };
  return { nodeId, ...base, workload: workload(id, { sourceRequest }), ...init };
}

function nodesOf(nodes: NodeSummary[], instances: ListedInstance[] = []) {
  return new PolicyNodes({
    core: { nodes: () => nodes, list: () => instances },
    labels: { open: (state) => state },
    selfCandidate: () => candidate({ name: "self" }),
    beacon: { measured: ({ id }) => id === "a" ? { latencyMs: 7 } : {} },
  });
}

const self = node("self", { isSelf: true });
const headerOf = (init: MessageInitShape<typeof NodeStateResponseSchema>) =>
  create(NodeStateResponseSchema, init);

Deno.test("candidates combine states and measurements", () => {
  const beacon = { latencyMs: 50, pricePerGb: 0.02, reputationScore: "0.8", nodeCapabilities: ["kvm"] };
  const header = headerOf({ beacon, cordoned: true, tags: { zone: "a" } });
  const nodes = nodesOf(
    [self, node("a", { header }), node("b", { header, isVerified: false })],
    [instance("w1", "a"), instance("w2", "b", { isLive: false }), instance("w3", "self", { isSelf: true })],
  );
  const [own, a, b] = nodes.list();
  assert.equal(own.name, "self");
  assert.deepEqual([a.id, a.name, a.latencyMs, a.pricePerGb, a.reputation], ["a", "name-a", 7, 0.02, 0.8]);
  assert.deepEqual([a.cordoned, a.isForeign, a.tags.zone], [true, false, "a"]);
  assert.deepEqual(a.workloads.map(({ id, labels }) => [id, labels.app]), [["w1", "w1"]]);
  assert.deepEqual([b.latencyMs, b.reputation, b.workloads], [50, undefined, []]);
  assert.equal(nodes.list()[1].workloads[0], a.workloads[0]);
});

Deno.test("Go nodes are candidates, failed nodes and stock Serf agents are not", () => {
  const nodes = nodesOf([
    self,
    node("dead", { life: "failed" }),
    node("young", { header: undefined }),
    node("go", { kind: "foreign", isVerified: false }),
    node("serf", { kind: "foreign", header: undefined }),
  ]);
  const listed = nodes.list().map(({ id, isForeign }) => [id, isForeign]);
  assert.deepEqual(listed, [["id-self", undefined], ["young", false], ["go", true]]);
  assert.deepEqual(nodes.list({ node: "name-serf" }).at(-1)!.id, "serf");
});
