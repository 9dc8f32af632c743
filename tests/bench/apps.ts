import { create } from "@bufbuild/protobuf";
import { LiveAppsView } from "../../agent/apps/rollout/app_controller.ts";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { BY_CLUSTER } from "../../agent/apps/validation/token_changes.ts";
import { AppsCore } from "../../agent/apps/core/apps_core.ts";
import { SWEEP_MS } from "../../agent/apps/core/limits.ts";
import { clientOf, startNodes, type TestNode } from "../cluster/nodes.ts";
import { memoryStore } from "../../agent/cluster/records/testing.ts";
import {
  ApplicationSchema,
  AppRevisionSchema,
  AppRolloutSchema,
  AppService,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { collectGarbage } from "./support/collect_garbage.ts";
import { threadMs } from "./support/measure.ts";

const APPLICATIONS = 1_000;
/** Number of revisions per application. */
const REVISIONS = 3;
const SWEEPS = 120;
const IDLE_MS = 60_000;

/**
 * Measures what 1,000 applications without changes cost a node: controller, records and gossip. Returns Markdown. The memory
 * is accurate with `--v8-flags=--expose-gc`.
 */
export async function appsBench(): Promise<string> {
  const { store, heapMiB } = await storedApplications();
  const rows = [["heap and external memory of their records", `${heapMiB.toFixed(1)} MiB`]];
  for (const nodes of [10, 100, 1_000]) {
    rows.push([
      `a controller's CPU time in a minute, ${nodes} nodes`,
      `${cpuMs(store, nodes).toFixed(1)} ms`,
    ]);
  }
  const { before, after } = await gossipRates();
  rows.push(["gossip of one of three idle nodes without them", `${before.toFixed(0)} B/s`]);
  rows.push(["the same with them", `${after.toFixed(0)} B/s`]);
  return ["| 1,000 applications | |", "|---|---|", ...rows.map((row) => `| ${row.join(" | ")} |`)].join("\n");
}

/** Stores applications of two services. Returns them with the memory that they use. */
async function storedApplications(): Promise<{ store: AppStore; heapMiB: number }> {
  const disk = {
    read: () => Promise.resolve(undefined),
    append: () => Promise.resolve(),
    replace: () => Promise.resolve(0),
    setAside: () => Promise.resolve(),
  };
  const hasGc = "gc" in globalThis;
  const before = hasGc ? await collectGarbage() : Deno.memoryUsage();
  const store = new AppStore(await memoryStore({ disk }));
  for (let i = 0; i < APPLICATIONS; i++) {
    const name = `app-${i}`;
    for (let number = 1; number <= REVISIONS; number++) {
      const services = ["web", "db"].map((service) => ({
        service: { name: service, template: templateOf(service) },
        replicaIds: [`${service}${i}`],
      }));
      const value = create(AppRevisionSchema, { number: BigInt(number), cause: "deploy", services });
      await store.revisions.add(name, { key: `${number}-a`, value }, []);
    }
    await store.putRecord(
      name,
      { revision: `${REVISIONS}-a`, addresses: [`name/web-${name}`] } as never,
      BY_CLUSTER,
    );
    const revision = `${REVISIONS}-a`, servingIds = [`web${i}`, `db${i}`];
    const rollout = create(AppRolloutSchema, { revision, phase: "done", serving: revision, servingIds });
    await store.putRollout(name, rollout, undefined);
  }
  const after = hasGc ? await collectGarbage() : Deno.memoryUsage();
  const bytes = after.heapUsed + after.external - before.heapUsed - before.external;
  return { store, heapMiB: bytes / 2 ** 20 };
}

function templateOf(service: string) {
  return {
    imageRef: `registry.example.com/shop/${service}:1.4.2`,
    memory: 256,
    env: ["DATABASE_URL=postgres://db/shop", "LOG_LEVEL=info", "WORKERS=4"],
    ports: { 443: 8080 },
    networks: ["shop_default"],
    health: { test: ["CMD-SHELL", "wget -qO- http://127.0.0.1:8080/health"], intervalMs: 10_000 },
  };
}

/** Returns the CPU time of a controller in a minute in which nothing changes, milliseconds. */
function cpuMs(store: AppStore, nodes: number): number {
  const members = Array.from({ length: nodes }, (_, i) => ({
    id: `node-${i}`,
    life: "live",
    isSelf: i === 0,
    kind: "hypercore",
  }));
  const copy = (id: string) => ({
    nodeId: "node-0",
    isLive: true,
    workload: { id, status: "running", health: "healthy", generation: 1n, restarts: 0, startedAtMs: 1n },
  });
  const core = {
    nodes: () => members,
    replicas: (name: string) => ["web", "db"].map((service) => copy(name.replace("app-", service))),
    isStopped: () => false,
    unreachable: () => [],
    hasMajority: true,
    hasJoined: true,
  };
  const parts = {
    nodeId: "node-0",
    config: { quorum: "majority" },
    store,
    core,
    recordSync: { isBehind: false },
    limits: { shortage: () => undefined },
  };
  const newView = () => new LiveAppsView(parts as never);
  // A view keeps its ranking of the nodes for a shorter time than that between two sweeps.
  let current = newView();
  const view = new Proxy(current, {
    get: (_target, key) => {
      const value = Reflect.get(current, key, current);
      return typeof value === "function" ? value.bind(current) : value;
    },
  });
  const apps = new AppsCore({ selfId: "node-0", view });
  let nowMs = Date.now();
  const sweep = () => {
    current = newView();
    apps.tick(nowMs += SWEEP_MS);
  };
  for (let i = 0; i < SWEEPS; i++) sweep();
  const began = threadMs();
  for (let i = 0; i < SWEEPS; i++) sweep();
  return (threadMs() - began) / SWEEPS * 60_000 / SWEEP_MS;
}

/** Measures the packets of idle nodes before and after the deployment of applications, bytes per second and node. */
async function gossipRates(): Promise<{ before: number; after: number }> {
  await using cluster = await startNodes(["n1", "n2", "n3"]);
  const { nodes } = cluster;
  const before = await idleRate(nodes);
  const client = clientOf(nodes[0], AppService);
  for (let i = 0; i < APPLICATIONS; i++) {
    // Without replicas, because the gossip about workloads has a benchmark of its own.
    const services = ["web", "db"].map((name) => ({ name, template: templateOf(name), isDisabled: true }));
    const application = create(ApplicationSchema, { name: `app-${i}`, services });
    for await (const _event of client.deploy({ application }));
  }
  return { before, after: await idleRate(nodes) };
}

async function idleRate(nodes: readonly TestNode[]): Promise<number> {
  const sent = () =>
    nodes.reduce((sum, { running }) => {
      return sum + running.cluster.membership.serf.core.memberlist.counters.bytesSent;
    }, 0);
  await new Promise((resolve) => setTimeout(resolve, IDLE_MS / 2)); // earlier changes are still being announced
  const before = sent();
  await new Promise((resolve) => setTimeout(resolve, IDLE_MS));
  return (sent() - before) / nodes.length / (IDLE_MS / 1_000);
}
