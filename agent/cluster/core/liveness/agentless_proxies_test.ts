import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AGENT_GRACE_MS } from "../../../spec/failover.ts";
import { HEARTBEAT_MS, PROXY_MISSES, PROXY_PROBE_MS } from "../limits.ts";
import { TAG } from "../tags.ts";
import { Bench, core, local, member, workload } from "../testing.ts";

const NODES = ["a", "b", "c"];

/** Returns a replica of the service that has the name of its id, without digits. */
function replica(id: string, init: Parameters<typeof workload>[1] = {}): WorkloadState {
  const sourceRequest = create(VmSpawnRequestSchema, {
    ports: { 80: 80 },
    replica: { application: "shop", service: id.replace(/\d/, ""), slot: 1, revision: "1-a" },
    mounts: init.mirrored ? [{ type: "volume", source: "data", target: "/data" }] : [],
  });
  return workload(id, { sourceRequest, address: "10.48.1.2", ...init });
}

/** Three nodes. The agent of "b" goes away, and clients use "a". */
class Shop extends Bench {
  constructor(workloads: Record<string, WorkloadState>) {
    super();
    for (const id of NODES) this.add(id);
    this.members.set("b", member("b", { tags: { ...member("b").tags, [TAG.hopPort]: "7947" } }));
    this.shareMembers();
    this.proxies.add("b");
    this.mirrors = { idleMs: 0, hasMajority: true };
    for (const id of NODES) this.runOn(id, workloads[id]);
    this.advance(2 * HEARTBEAT_MS);
  }

  runOn(nodeId: string, state?: WorkloadState): void {
    this.feed(nodeId, this.cores.get(nodeId)!.localChanged(this.nowMs, local(state ? [state] : [])));
    this.advance(1_000);
  }

  loseAgent(status: "left" | "failed"): this {
    this.cut.add("b");
    this.setStatus("b", status);
    return this;
  }

  /** Returns the node that gets the requests for "web" after some time. */
  targetAfter(ms: number): string | undefined {
    this.advance(ms);
    const target = this.cores.get("a")!.routes().find(({ id }) => id === "web")?.target;
    return target?.kind === "node" ? target.nodeId : target?.kind;
  }

  failsOverWithin(ms: number): boolean {
    this.advance(ms);
    return NODES.some((id) => this.seen(id, "reschedule").length > 0);
  }
}

Deno.test("rule 7h: routes do not change while only an agent is away", () => {
  for (const status of ["left", "failed"] as const) {
    const shop = new Shop({ b: replica("web") }), changes = shop.seen("a", "routes").length;
    assert.equal(shop.loseAgent(status).targetAfter(300_000), "b");
    assert.equal(shop.seen("a", "routes").length, changes);
  }
});

Deno.test("routes end and return with a lone proxy, which is not probed for ever", () => {
  const shop = new Shop({ b: replica("web") }).loseAgent("left");
  shop.proxies.clear();
  assert.equal(shop.targetAfter(PROXY_PROBE_MS), undefined);
  shop.proxies.add("b");
  assert.equal(shop.targetAfter(2 * PROXY_PROBE_MS), "b");
  shop.proxies.clear();
  const probes = shop.seen("a", "probe-proxy").length;
  shop.advance(1_200_000);
  assert.equal(shop.seen("a", "probe-proxy").length, probes + PROXY_MISSES);
});

Deno.test("an agent that starts while another is away learns the routes to that node", () => {
  const ends = [
    (shop: Shop) => shop.proxies.clear(),
    (shop: Shop) => shop.feed("c", shop.cores.get("c")!.tombstone(shop.nowMs, { id: "web", generation: 1n })),
    (shop: Shop) => {
      shop.runOn("b");
      shop.cut.clear();
      shop.setStatus("b", "alive");
    },
  ];
  for (const end of ends) {
    const shop = new Shop({ b: replica("web") }).loseAgent("left");
    const a = core("a", { nowMs: shop.nowMs, lastProxyOf: () => ({ host: "192.0.2.2", port: 7947 }) });
    shop.cores.set("a", a);
    shop.feed("a", a.members(shop.nowMs, [member("a"), member("c")]));
    assert.equal(shop.targetAfter(5_000), "b");
    end(shop);
    assert.equal(shop.targetAfter(5_000), undefined, String(end));
  }
});

Deno.test("a silent machine loses its routes without a probe of its proxy", () => {
  const shop = new Shop({ b: replica("web") }), a = shop.cores.get("a")!;
  shop.cut.add("b");
  while (a.lifeOf("b") === "live") {
    shop.advance(100);
    for (const probe of shop.seen("a", "probe-machine")) shop.feed("a", a.machineIsSilent(shop.nowMs, probe));
  }
  assert.equal(shop.targetAfter(0), undefined);
  assert.equal(shop.loseAgent("failed").targetAfter(0), undefined);
  assert.deepEqual(shop.seen("a", "probe-proxy"), []);
});

Deno.test("a replaced instance serves until its successor has its place, and never again", () => {
  for (const mirrored of [false, true]) {
    const shop = new Shop({ b: replica("web", { mirrored }) }).loseAgent("failed");
    const targets = (["starting", "running", undefined] as const).map((status) => {
      shop.runOn(
        "c",
        status === undefined ? undefined : replica("web", { mirrored, generation: 2n, status }),
      );
      return shop.targetAfter(0);
    });
    assert.deepEqual(targets, [mirrored ? undefined : "b", "c", undefined]);
  }
});

Deno.test("a replica that sleeps without its agent leaves the requests to the others", () => {
  for (const [status, expected] of [["running", ["web", "web2"]], ["sleeping", ["web2"]]] as const) {
    const shop = new Shop({ b: replica("web", { status }), c: replica("web2") }).loseAgent("left");
    const [{ replicas }] = shop.cores.get("a")!.routePlan.group("shop/").services;
    assert.deepEqual(replicas.map(({ id }) => id), expected);
  }
});

Deno.test("a mirrored site waits for its agent, until its proxy ends or a dependency moves", () => {
  const events = [
    (shop: Shop) => shop.advance(AGENT_GRACE_MS / 2),
    (shop: Shop) => shop.proxies.clear(),
    (shop: Shop) => shop.runOn("c", replica("db", { address: "10.48.2.9" })),
    (shop: Shop) => shop.runOn("a", replica("db2")),
  ];
  for (const happen of events) {
    const shop = new Shop({ b: replica("web", { mirrored: true }), c: replica("db") });
    shop.requests.dependenciesOf = () => [{ service: "db", condition: "started" }];
    shop.loseAgent("failed").runOn("a", replica("unrelated"));
    assert(!shop.failsOverWithin(AGENT_GRACE_MS / 2));
    happen(shop);
    assert(shop.failsOverWithin(10_000), String(happen));
  }
});
