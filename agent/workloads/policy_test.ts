import assert from "node:assert/strict";
import { silentLog } from "../../runtime/lib/log.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { PolicyGate } from "../trust/policy/gate.ts";
import { placedWorkload } from "../trust/policy/candidates.ts";
import { PolicyParser } from "../trust/policy/parse.ts";
import { candidate } from "../trust/policy/testing.ts";
import type { LoadedPolicy } from "../trust/policy/store.ts";
import type { PolicyFile } from "../trust/policy/convert.ts";
import type { WorkloadManager } from "./manager.ts";
import { newSigner } from "../../tests/support/signatures.ts";
import { request, settle, startManager } from "./testing.ts";

const parser = new PolicyParser();

/** Starts a manager with a policy that can be replaced. */
async function setUp(file: Partial<PolicyFile> | undefined, given: { engine?: MemoryEngine } = {}) {
  const store = {
    current: undefined as LoadedPolicy | undefined,
    parse: (text: string) => Promise.resolve(parser.parse(text, "of the request")),
    named: (name: string) => Promise.resolve(parser.parse(`{"name":"${name}","mode":"enforce"}`, name)),
    set(each: Partial<PolicyFile>) {
      const parsed = parser.parse(JSON.stringify({ name: "cluster", mode: "enforce", ...each }), "cluster");
      store.current = { ...parsed, source: "f", loadedAtMs: 0 };
    },
  };
  if (file !== undefined) store.set(file);
  const managers: WorkloadManager[] = [];
  const gate = new PolicyGate({
    store,
    nodeId: "id-n1",
    candidates: () => [
      candidate({ workloads: managers[0].list().map(({ id, spec }) => placedWorkload(id, spec)) }),
    ],
    log: silentLog,
    elapsedMs: () => 0,
  });
  const started = await startManager({ ...given, policies: gate });
  managers.push(started.manager);
  return { ...started, store };
}

const egress = (cidr: string) => ({ network: { egress: [{ cidr }] } });

Deno.test("a workload rejected by a policy is not created", async () => {
  const { manager, engine } = await setUp({ permissions: { max_cores: 2 } });
  await using _manager = manager;
  await assert.rejects(manager.spawn(request({ cores: 3 })), { code: "denied", message: /max_cores/ });
  await assert.rejects(manager.dryRun(request({ cores: 3 })), { code: "denied" });
  await manager.dryRun(request({ cores: 2 }));
  assert.deepEqual(await engine.list(), []);
  assert.equal(manager.usage.workloads, 0);
});

Deno.test("a replica gets the port of its image, unless a policy forbids that", async () => {
  const { manager, engine } = await setUp({ permissions: { allowed_container_ports: [80, 3000] } });
  await using _manager = manager;
  const spawn = (slot: number, exposed: number) => {
    engine.exposedPorts.set("web", exposed);
    const replica = { application: "shop", service: "web", slot, slotId: `shop.web/${slot}` };
    return manager.spawn(request({ imageRef: "web", replica, ports: { 80: 80 }, imagePortBelow: 5000 }));
  };
  await spawn(1, 3000);
  await spawn(2, 6000);
  assert.deepEqual(manager.list().map(({ spec }) => spec.ports[0].containerPort), [3000, 80]);
  await assert.rejects(spawn(3, 22), { code: "denied", message: /container port 22/ });
  await settle();
  assert.equal((await engine.list()).length, 2);
});

Deno.test("an image without the required signature is not started", async () => {
  const keys = { release: newSigner().pem };
  const { manager, engine, store } = await setUp({ permissions: { required_signatures: { "web": keys } } });
  await using _manager = manager;
  await assert.rejects(manager.spawn(request()), {
    code: "not-found",
    message: /policy "cluster" rejects it: permissions\.required_signatures: image "web:1" .* "release": /,
  });
  assert.deepEqual([await engine.list(), manager.usage.workloads], [[], 0]);
  engine.signers.set("web:1", "release");
  await manager.spawn(request());
  await manager.spawn(request({ imageRef: "other:1", ports: {} }));
  const policyJson = JSON.stringify({
    name: "own",
    mode: "enforce",
    permissions: { required_signatures: { "**": { audit: newSigner().pem } } },
  });
  await assert.rejects(manager.spawn(request({ policyJson, ports: {} })), /policy "cluster\+own" .* "audit"/);
  store.set({ mode: "permissive", permissions: { required_signatures: { "**": keys } } });
  await manager.spawn(request({ imageRef: "other:1", ports: {} }));
});

Deno.test("concurrent spawns never exceed a quota", async () => {
  const { manager } = await setUp({ permissions: { quotas: [{ label: "team", max_workloads: 2 }] } });
  await using _manager = manager;
  const spawns = Array.from({ length: 6 }, () => manager.spawn(request({ labels: { team: "a" } })));
  const results = await Promise.allSettled(spawns);
  assert.equal(results.filter(({ status }) => status === "fulfilled").length, 2);
  for (const result of results) {
    if (result.status === "rejected") {
      assert.match(result.reason.message, /this value of "team" has 2 of 2 workloads/);
    }
  }
});

Deno.test("network rules combine the policies of cluster and spawn", async () => {
  const { manager, engine } = await setUp(egress("10.0.0.0/8"));
  await using _manager = manager;
  const policyJson = JSON.stringify({ name: "own", mode: "enforce", ...egress("10.1.0.0/16") });
  const { id, record } = await manager.spawn(request({ policyJson }));
  assert.deepEqual((await engine.get(id)).networkRules, {
    egress: [{ cidr: "10.1.0.0/16", protocol: "any" }],
  });
  assert.equal(record.request.policyJson, policyJson);
  const named = await manager.spawn(request({ policy: "strict" }));
  assert.equal(named.record.request.policy, "");
  assert.equal(JSON.parse(named.record.request.policyJson).name, "strict");
});

Deno.test("a policy change updates network rules and stops no workload", async () => {
  const { manager, engine, store } = await setUp(egress("10.0.0.0/8"));
  await using _manager = manager;
  const { id } = await manager.spawn(request({ cores: 2 }));
  store.set({ network: { egress: [] }, permissions: { max_cores: 1 } });
  manager.applyNetworkPolicies();
  await settle();
  const { networkRules, status } = await engine.get(id);
  assert.deepEqual(networkRules, { egress: [] });
  assert.equal(status, "running");
});

Deno.test("an adopted workload gets the current network rules", async () => {
  const engine = new MemoryEngine();
  const before = await setUp(undefined, { engine });
  const { id } = await before.manager.spawn(request());
  await before.manager[Symbol.asyncDispose]();
  const { manager } = await setUp({ network: { ingress_ports: [80] } }, { engine });
  await using _manager = manager;
  manager.applyNetworkPolicies({ isFirst: true });
  await settle();
  assert.deepEqual((await engine.get(id)).networkRules, { ingressPorts: [{ from: 80, to: 80 }] });
});

Deno.test("a claim tightens the policy's rules, also after the policy changes or the agent restarts", async () => {
  const engine = new MemoryEngine();
  const claimed = { egress: [{ cidr: "192.0.2.0/24", protocol: "any" as const }], egressDomains: [] };
  const before = await setUp(egress("192.0.2.7"), { engine });
  const workload = await before.manager.spawn(request());
  await before.manager.restrictEgress(workload, claimed);
  const { networkRules } = await engine.get(workload.id);
  assert.deepEqual(networkRules?.egress, [{ cidr: "192.0.2.7/32", protocol: "any" }]);
  await before.manager[Symbol.asyncDispose]();
  const { manager } = await setUp(undefined, { engine });
  await using _manager = manager;
  manager.applyNetworkPolicies({ isFirst: true });
  await settle();
  assert.deepEqual((await engine.get(workload.id)).networkRules, { ...claimed, claimed });
});

Deno.test("a claim's restriction fails unless it is in force", async () => {
  const { manager, engine } = await setUp(undefined);
  await using _manager = manager;
  const workload = await manager.spawn(request());
  engine.failNext("setNetworkRules", new Error("nft is gone"));
  await assert.rejects(manager.restrictEgress(workload, { egress: [] }), /nft is gone/);
  await manager.stop(workload.id);
  await assert.rejects(manager.restrictEgress(workload, { egress: [] }), { code: "unavailable" });
});

Deno.test("a failure to set network rules stops no workload", async () => {
  const { manager, engine, store } = await setUp({});
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  engine.failNext("setNetworkRules", new Error("nft is gone"));
  store.set(egress("10.0.0.0/8"));
  manager.applyNetworkPolicies();
  await settle();
  assert.equal((await engine.get(id)).networkRules, undefined);
  manager.applyNetworkPolicies();
  await settle();
  assert.notEqual((await engine.get(id)).networkRules, undefined);
});
