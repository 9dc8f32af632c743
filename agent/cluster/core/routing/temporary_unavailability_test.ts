import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  PublishedPortSchema,
  ReplicaSchema,
  type WorkloadState,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type AppRollout, HaltedReplicaSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../cluster_core.ts";
import { MAX_SWITCH_MS } from "../limits.ts";
import type { ServingRevision } from "./service_plan.ts";
import { CATCH_UP_MS } from "./temporary_unavailability.ts";
import { Bench, local, servingRevision, spawnRequest, workload } from "../testing.ts";

const SINGLE = spawnRequest({
  networks: ["shop"],
  publish: [create(PublishedPortSchema, { hostPort: 5432, port: 5432 })],
});
const REPLICA = spawnRequest({
  ...SINGLE,
  replica: create(ReplicaSchema, { application: "shop", service: "web", slot: 1, revision: "1-a" }),
});

function web(id: string, init: Parameters<typeof workload>[1] = {}): WorkloadState {
  return workload(id, { sourceRequest: REPLICA, address: "10.48.1.2", ...init });
}

/** Three nodes. "b" runs a workload, whose clients use "a". */
class Shop {
  readonly bench = new Bench();
  readonly #entry: ClusterCore;

  constructor(first = web("old"), { uptimeMs = CATCH_UP_MS } = {}) {
    [this.#entry] = ["a", "b", "c"].map((id) => this.bench.add(id, { respawnQuorum: "majority" }));
    this.runOn("a", workload("client", { sourceRequest: spawnRequest({ ports: {}, networks: ["shop"] }) }));
    this.runOn("c");
    this.bench.advance(uptimeMs);
    this.serve(servingRevision("old"));
    this.runOn("b", first);
  }

  runOn(nodeId: string, ...workloads: WorkloadState[]): string {
    const { bench } = this;
    bench.feed(nodeId, bench.cores.get(nodeId)!.localChanged(bench.nowMs, local(workloads)));
    return this.after(1_000);
  }

  serve(revision: ServingRevision | undefined): string {
    this.bench.feed("a", this.#entry.serve(this.bench.nowMs, "shop", revision));
    return this.after(0);
  }

  kill(nodeId: string): string {
    this.bench.cut.add(nodeId);
    this.bench.setStatus(nodeId, "failed");
    return this.after(0);
  }

  /** Returns what happens to clients after some time. Asserts that requests, ports and names agree on whether they wait. */
  after(ms: number): "served" | "wait" | "refused" | "unknown" {
    this.bench.advance(ms);
    const plan = this.#entry.routePlan, [port] = plan.published();
    const { routes, outages, services } = plan.group([...plan.groups()].at(0) ?? "");
    const namesWait = this.#entry.networkMembers().some(({ id, isAwaited }) => id !== "client" && isAwaited);
    const waits = routes.length === 0 && [...services, ...outages].some(({ isSwitching }) => isSwitching);
    assert.equal(namesWait, waits || routes.length > 0);
    if (routes.length > 0) return "served";
    assert.equal(port?.isSwitching === true, waits);
    return waits ? "wait" : outages.length > 0 ? "refused" : "unknown";
  }
}

Deno.test("rule 7g: clients wait during an update, also while no replica exists", () => {
  const shop = new Shop();
  assert.equal(shop.runOn("b", web("old", { status: "stopping" })), "wait");
  assert.equal(shop.runOn("b"), "wait");
  assert.deepEqual(shop.bench.cores.get("a")!.routePlan.published()[0].targets, []);
  assert.equal(shop.serve(servingRevision("new")), "wait", "the rollout may arrive before the state");
  assert.equal(shop.runOn("b", web("new", { status: "starting" })), "wait");
  assert.equal(shop.runOn("b", web("new", { health: "starting" })), "wait");
  assert.equal(shop.runOn("b", web("new", { health: "healthy" })), "served");
  assert.equal(shop.bench.cores.get("a")!.routePlan.groupOf("old"), undefined);
});

Deno.test("clients wait for the rollback of an update that fails", () => {
  const shop = new Shop();
  assert.equal(shop.runOn("b", web("new")), "served");
  assert.equal(shop.runOn("b", web("new", { status: "failed" })), "wait");
  assert.equal(shop.runOn("b"), "wait");
  assert.equal(shop.runOn("b", web("old", { status: "failed" })), "refused");
});

Deno.test("clients wait for a restart, but not for a workload that keeps crashing", () => {
  for (const sourceRequest of [REPLICA, SINGLE]) {
    const shop = new Shop(web("old", { sourceRequest }));
    const restartIn = (ms: number) =>
      shop.runOn(
        "b",
        web("old", { sourceRequest, status: "backing-off", restartAtMs: BigInt(shop.bench.nowMs + ms) }),
      );
    assert.deepEqual([0, 1_000, 2_000].map(restartIn), ["wait", "wait", "refused"]);
    assert.equal(shop.runOn("b", web("old", { sourceRequest, health: "starting" })), "refused");
  }
});

Deno.test("nobody waits for a service that is stopped, ended or new", () => {
  const ends = [
    { status: "backing-off", reason: "in other words", reasonCode: "stopped-on-request" } as const,
    ...(["stopped", "completed", "failed"] as const).map((status) => ({ status })),
  ];
  for (const end of ends) {
    assert.equal(new Shop().runOn("b", web("old", end)), "refused", JSON.stringify(end));
  }
  assert.equal(new Shop(web("old", { health: "starting" })).after(0), "refused");
});

Deno.test("the wait ends when the service is removed or scaled to zero", () => {
  for (
    const end of [undefined, { ...servingRevision("old"), isRemoving: true }, servingRevision("db", ["db"])]
  ) {
    const shop = new Shop();
    assert.deepEqual([shop.runOn("b"), shop.serve(end)], ["wait", "unknown"]);
  }
  assert.equal(new Shop(web("old", { sourceRequest: SINGLE })).runOn("b"), "unknown");
});

Deno.test("a single mirrored workload that no node has is awaited until it is stopped", () => {
  const shop = new Shop(web("old", { sourceRequest: SINGLE, mirrored: true })), { bench } = shop;
  assert.equal(shop.runOn("b"), "wait");
  bench.feed("b", bench.cores.get("b")!.tombstone(bench.nowMs, { id: "old", generation: 1n }));
  assert.equal(shop.after(1_000), "unknown");
});

Deno.test("clients wait for a workload that its first update makes a replica", () => {
  const shop = new Shop(web("old", { sourceRequest: SINGLE }));
  assert.deepEqual([shop.runOn("b", web("old")), shop.runOn("b")], ["served", "wait"]);
});

Deno.test("a service that does not come back is no longer waited for", () => {
  const shop = new Shop();
  shop.runOn("b", web("old", { status: "starting" }));
  assert.equal(shop.after(MAX_SWITCH_MS - 3_000), "wait");
  assert.equal(shop.runOn("b", web("old", { health: "starting" })), "wait");
  assert.equal(shop.after(2_000), "refused");
});

Deno.test("clients wait after a node's death only if a failover lies ahead", () => {
  const shop = new Shop();
  assert.deepEqual([shop.kill("b"), shop.kill("c")], ["wait", "refused"], "it needs a majority");
  const bound = web("old", { sourceRequest: { ...REPLICA, restart: "no" } });
  assert.equal(new Shop(bound).kill("b"), "refused");
});

Deno.test("clients wait during an update that follows a failover", () => {
  const shop = new Shop(), generation = 2n;
  shop.kill("b");
  assert.equal(shop.runOn("c", web("old", { generation })), "served");
  assert.equal(shop.runOn("c", web("old", { generation, status: "stopping" })), "wait");
});

Deno.test("an agent that starts during a switch lets clients wait", () => {
  const seenFirst = (init: Parameters<typeof web>[1]) => new Shop(web("new", init), { uptimeMs: 0 }).after(0);
  assert.equal(seenFirst({ health: "starting" }), "wait");
  assert.equal(seenFirst({ status: "stopped" }), "refused");
  assert.equal(seenFirst({ sourceRequest: SINGLE, health: "starting", generation: 2n }), "wait");
  assert.equal(seenFirst({ sourceRequest: SINGLE, health: "starting" }), "refused");
});

Deno.test("a replica that an update halts after its failover returns only with a rollback", () => {
  const shop = new Shop(), { bench } = shop, generation = 2n;
  const halted = [create(HaltedReplicaSchema, { id: "old", generation, nodeId: "c" })];
  const isRescheduledIn = (phase: AppRollout["phase"]) => {
    for (const id of ["a", "c"]) {
      bench.feed(
        id,
        bench.cores.get(id)!.serve(bench.nowMs, "shop", { ...servingRevision("old"), phase, halted }),
      );
    }
    bench.log.length = 0;
    shop.runOn("c");
    bench.advance(60_000);
    return bench.log.some(({ effect }) => effect.kind === "reschedule");
  };
  shop.runOn("c", web("old", { generation }));
  shop.kill("b");
  assert.deepEqual((["rolling", "failed"] as const).map(isRescheduledIn), [false, true]);
});
