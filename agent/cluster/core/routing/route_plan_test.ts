import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  PublishedPortSchema,
  Rank,
  ReplicaSchema,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { InstanceIndex } from "../instances.ts";
import { RoutePlan } from "./route_plan.ts";
import { Serving } from "./service_plan.ts";
import { servingRevision, spawnRequest, workload } from "../testing.ts";

function planned() {
  const dead = new Set<string>();
  const serving = new Serving();
  const index = new InstanceIndex({
    isLive: (nodeId) => !dead.has(nodeId),
    isStopped: () => false,
    isCurrent: () => true,
    refresh() {},
    rank: () => Rank.MAJORITY,
  });
  const invalid: string[] = [];
  const plan = new RoutePlan({
    selfId: "self",
    instances: index,
    serving,
    onInvalid: (id) => invalid.push(id),
  });
  const set = (id: string, nodeId: string, init?: Parameters<typeof workload>[1] | null) => {
    index.set(id, nodeId, init === null ? undefined : workload(id, { address: "10.48.0.2", ...init }));
    plan.touch(id);
  };
  return { dead, invalid, plan, serving, set };
}

function outagesOf(plan: RoutePlan) {
  return plan.groups().flatMap((key) => plan.group(key).outages).toArray();
}

Deno.test("a workload is routed by its id and name on each of its host ports", () => {
  const { plan, set } = planned();
  const ports = { 443: 8443, 80: 8080 };
  const timeouts = { responseTimeoutMs: 120_000, idleTimeoutMs: 90_000 };
  const request = { name: "web", ports, http2Ports: [443], domains: ["X.org.", "x.org/"], ...timeouts };
  set("b", "n1", { sourceRequest: spawnRequest(request) });
  set("a", "self");
  assert.equal(plan.update(), true);
  assert.deepEqual(
    plan.list().map(({ id, aliases, domains, hostPort, target }) => [id, aliases, domains, hostPort, target]),
    [
      ["a", [], [], 80, { kind: "local" }],
      ["b", ["web"], ["x.org"], 80, { kind: "node", nodeId: "n1" }],
      ["b", ["web"], ["x.org"], 443, { kind: "node", nodeId: "n1" }],
    ],
  );
  assert.deepEqual(plan.list().map(({ isHttp2 }) => isHttp2), [false, false, true]);
  const [, { responseTimeoutMs, idleTimeoutMs }] = plan.list();
  assert.deepEqual({ responseTimeoutMs, idleTimeoutMs }, timeouts);
});

Deno.test("rule 7b: only running instances on live nodes are routed to", () => {
  const { dead, plan, set } = planned();
  for (const status of ["starting", "backing-off", "stopping"] as const) set(status, "n1", { status });
  set("unchecked", "n1", { health: "starting" });
  set("w", "n1", { health: "healthy" });
  plan.update();
  assert.deepEqual(plan.list().map(({ id }) => id), ["w"]);
  dead.add("n1");
  plan.touch("w");
  assert.equal(plan.update(), true);
  assert.deepEqual(plan.list(), []);
});

Deno.test("unhealthy replicas get requests and connections only while none is healthy", () => {
  const { plan, set } = planned();
  const sourceRequest = create(VmSpawnRequestSchema, {
    ports: { 80: 8080 },
    publish: [{ hostPort: 5432, port: 5432 }],
    replica: { application: "shop", service: "web" },
  });
  const receivers = (healths: Record<string, WorkloadState["health"]>) => {
    for (const [id, health] of Object.entries(healths)) set(id, "self", { sourceRequest, health });
    plan.update();
    return [plan.group("shop/").services[0].replicas, plan.published()[0].targets].map((all) =>
      all.map(({ id }) => id).join()
    );
  };
  assert.deepEqual(receivers({ a: "unhealthy", b: "healthy", c: "starting" }), ["b", "b"]);
  assert.deepEqual(receivers({ b: "unhealthy" }), ["a,b", "a,b"]);
  assert.deepEqual(receivers({ c: "healthy" }), ["c", "c"]);
});

Deno.test("rule 7a: the local instance comes first, others are fallbacks by rank", () => {
  const { plan, set } = planned();
  set("w", "n1", { generation: 3n });
  set("w", "n2", { generation: 2n });
  set("w", "self", { generation: 1n });
  plan.update();
  assert.deepEqual(plan.list().map(({ target, fallbacks }) => [target, ...fallbacks]), [
    [{ kind: "local" }, { kind: "node", nodeId: "n1" }, { kind: "node", nodeId: "n2" }],
  ]);
  set("w", "self", { generation: 1n, status: "stopping" });
  assert.equal(plan.update(), true);
  assert.deepEqual(plan.list()[0].target, { kind: "node", nodeId: "n1" });
  assert.equal(plan.list()[0].fallbacks.length, 1);
});

Deno.test("a workload that does not run is an outage until it is stopped", () => {
  const { dead, plan, set } = planned();
  const outage = () =>
    outagesOf(plan).map(({ aliases, hostPort, status, isReachable, exitCode, restartAtMs }) => {
      return [aliases[0], hostPort, status, isReachable, exitCode, restartAtMs];
    });
  const sourceRequest = spawnRequest({ name: "web", ports: { 80: 8080 } });
  set("w", "n1", { sourceRequest, status: "backing-off", exitCode: 1, restartAtMs: 9n });
  assert.equal(plan.update(), true);
  assert.deepEqual([plan.list(), outage()], [[], [["web", 80, "backing-off", true, 1, 9]]]);
  set("w", "n1", { sourceRequest, status: "running" });
  assert.equal(plan.update(), true);
  assert.deepEqual([plan.list().length, outage()], [1, []]);
  set("w", "n1", { sourceRequest, status: "running", health: "starting" });
  assert.equal(plan.update(), true);
  assert.deepEqual([plan.list(), outagesOf(plan)[0].health], [[], "starting"]);
  set("w", "n1", { sourceRequest, status: "running" });
  plan.update();
  dead.add("n1");
  plan.touch("w");
  assert.equal(plan.update(), true);
  assert.deepEqual([plan.list(), outage()], [[], [["web", 80, "running", false, undefined, 0]]]);
  dead.delete("n1");
  set("w", "n1", { sourceRequest, status: "stopping" });
  assert.equal(plan.update(), true);
  assert.deepEqual([plan.list(), outage()], [[], []]);
});

Deno.test("a published port belongs to the oldest workload, also while that does not run", () => {
  const { plan, set } = planned();
  const port = { hostPort: 5432, port: 5433 };
  const sourceRequest = spawnRequest({ ports: {}, publish: [create(PublishedPortSchema, port)] });
  const owner = () => {
    plan.update();
    return plan.published().map((
      { hostPort, containerPort, targets },
    ) => [hostPort, containerPort, targets.map(({ id, isLocal }) => [id, isLocal])]);
  };
  set("a", "self", { sourceRequest, createdAtMs: 2n });
  assert.deepEqual(owner(), [[5432, 5433, [["a", true]]]]);
  set("b", "n1", { sourceRequest, createdAtMs: 1n });
  assert.deepEqual(owner(), [[5432, 5433, [["b", false]]]]);
  set("b", "n1", { sourceRequest, createdAtMs: 1n, status: "backing-off" });
  assert.deepEqual(owner(), [[5432, 5433, []]]);
});

Deno.test("published ports ignore other workloads and invalid states, and outlast an agent", () => {
  const { dead, plan, set } = planned();
  const publishing = (hostAddress: string) =>
    spawnRequest({ publish: [create(PublishedPortSchema, { hostAddress, hostPort: 1, port: 1 })] });
  set("a", "n1", { sourceRequest: publishing("") });
  plan.update();
  const before = plan.published();
  set("plain", "n2");
  set("invalid", "n2", { sourceRequest: publishing("} drop") });
  plan.update();
  assert.equal(plan.published(), before);
  dead.add("n1");
  plan.touch("a");
  plan.update();
  assert.deepEqual(plan.published(), before);
  set("a", "n1", { sourceRequest: publishing(""), address: "} drop" });
  plan.update();
  assert.deepEqual(plan.published()[0].targets, []);
});

Deno.test("a port of a service leads to the replicas that receive its requests, whatever the protocol", () => {
  const { plan, serving, set } = planned();
  const replica = create(ReplicaSchema, { application: "shop", service: "web", slot: 1 });
  const publish = ["tcp", "udp"].map((protocol) =>
    create(PublishedPortSchema, { hostPort: 53, port: 53, protocol })
  );
  const sourceRequest = spawnRequest({ replica, publish, ports: { 80: 1, 8080: 2 }, ownPorts: [8080] });
  const leads = () => {
    plan.update();
    return plan.published().map(({ protocol, targets }) => `${protocol} ${targets.map(({ id }) => id)}`);
  };
  set("old", "self", { sourceRequest });
  set("next", "n1", { sourceRequest, createdAtMs: 2n });
  set("other", "n1", {
    sourceRequest: spawnRequest({ publish, ports: { 8080: 3 }, ownPorts: [8080] }),
    createdAtMs: 3n,
  });
  assert.deepEqual(leads(), ["tcp old,next", "udp old,next"]);
  serving.set("shop", servingRevision("next"));
  plan.servingChanged("shop");
  assert.equal(plan.update(), true);
  assert.deepEqual(leads(), ["tcp next", "udp next"]);
  assert.deepEqual(plan.group("shop/").services.map(({ hostPort, ownsPort }) => [hostPort, ownsPort]), [[
    80,
    false,
  ], [
    8080,
    true,
  ]]);
  assert.deepEqual(plan.list().map(({ id, hostPort, ownsPort }) => [id, hostPort, ownsPort]), [
    ...["next", "old"].flatMap((id) => [[id, 80, false], [id, 8080, false]]),
    ["other", 8080, true],
  ]);
});

Deno.test("a port that moves to another service of its application does so with the switch", () => {
  const { plan, serving, set } = planned();
  for (const [createdAtMs, service] of ["web", "front"].entries()) {
    const replica = create(ReplicaSchema, { application: "shop", service, slot: 1 });
    const publish = [create(PublishedPortSchema, { hostPort: 25, port: 25 })];
    const sourceRequest = spawnRequest({ replica, publish, ports: { 8080: 1 }, ownPorts: [8080] });
    set(service, "n1", { sourceRequest, createdAtMs: BigInt(createdAtMs) });
  }
  for (const service of ["web", "front"]) {
    serving.set("shop", servingRevision(service, ["web", "front"]));
    plan.servingChanged("shop");
    plan.update();
    assert.deepEqual(plan.published().flatMap(({ targets }) => targets.map(({ id }) => id)), [service]);
    assert.deepEqual(plan.group("shop/").services.filter(({ isStandby }) => !isStandby).map(({ id }) => id), [
      `shop/${service}`,
    ]);
  }
});

Deno.test("unchanged routes keep their identity", () => {
  const { plan, set } = planned();
  set("w", "n1");
  plan.update();
  const list = plan.list();
  set("w", "n1", { restarts: 7 });
  assert.equal(plan.update(), false);
  assert.equal(plan.list(), list);
  set("w", "n1", null);
  assert.equal(plan.update(), true);
  assert.deepEqual(plan.list(), []);
});

Deno.test("invalid domains and ports lead nowhere, and are reported once", () => {
  const { invalid, plan, set } = planned();
  for (const restarts of [0, 1]) {
    set("a", "n1", { restarts, sourceRequest: spawnRequest({ domains: ["a/b"] }) });
    set("b", "n1", { restarts, sourceRequest: spawnRequest({ publish: [create(PublishedPortSchema)] }) });
    plan.update();
  }
  assert.deepEqual(
    [invalid, plan.published(), plan.list().flatMap(({ domains }) => domains)],
    [["a", "b"], [], []],
  );
});
