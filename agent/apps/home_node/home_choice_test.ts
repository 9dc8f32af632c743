import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import type { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  AppFoldersSchema,
  ApplicationSchema,
  ServiceSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { homeNodeAfter, type HomeNodeChange } from "./home_choice.ts";
import { withHomeTies } from "./staying_services.ts";

function service(name: string, template: MessageInitShape<typeof VmSpawnRequestSchema> = {}, more = {}) {
  return create(ServiceSchema, {
    name,
    template: { ...template, imageRef: name.replace(/\d/, "") },
    ...more,
  });
}

const mounting = (source: string) => ({ mounts: [{ type: "volume" as const, source, target: "/data" }] });
const GATEWAY = { extraHosts: ["host=host-gateway"] };

/** The first `up` of root on n1. */
const UP: HomeNodeChange = {
  node: "n1",
  nodeId: "id1",
  deployed: create(ApplicationSchema, { home: {} }),
  isNew: true,
  leavesPlace: false,
  folders: create(AppFoldersSchema),
  services: [
    service("web"),
    service("db", { ...mounting("rows"), constraints: ["node.arch=amd64"] }),
    service("etcd1", mounting("one")),
    service("etcd2", mounting("two")),
    service("scaled", {}, { replicas: 3, declaredReplicas: 0 }),
    service("replicated", {}, { replicas: 3 }),
    service("placed", { constraints: ["disk=ssd"] }),
    service("global", {}, { isGlobal: true }),
  ],
  isElsewhere: () => false,
  nowMs: 1,
};
const MIGRATED = homeNodeAfter(undefined, { ...UP, takeOver: { isLocal: true } })!;

Deno.test("only its Compose file spreads a project that was migrated from Docker", () => {
  assert.deepEqual(MIGRATED.replicas, { web: 1, db: 1, etcd1: 1, etcd2: 1, scaled: 3 });
});

Deno.test("of other projects, only what has something on root's node stays there", () => {
  assert.deepEqual(homeNodeAfter(undefined, UP)!.replicas, { db: 1 });
  for (const other of [{ services: [service("web")] }, { deployed: {} }, { isElsewhere: () => true }]) {
    assert.equal(homeNodeAfter(undefined, { ...UP, ...other }), undefined);
  }
});

Deno.test("a later up elsewhere keeps the home node, unless services get the local paths", () => {
  const later = { ...UP, node: "n2", nodeId: "id2", isNew: false, nowMs: 2 };
  assert.deepEqual(homeNodeAfter(MIGRATED, later), MIGRATED);
  assert.deepEqual(homeNodeAfter(MIGRATED, { ...later, isNew: true, isElsewhere: () => true }), MIGRATED);
  const folders = create(AppFoldersSchema, { home: { node: "n2" } });
  assert.equal(homeNodeAfter(MIGRATED, { ...later, folders })!.node, "n2");
  assert.equal(homeNodeAfter(MIGRATED, { ...later, deployed: {}, leavesPlace: true }), undefined);
});

Deno.test("a service that depends on its machine is tied to it, with its group", () => {
  const services = withHomeTies([
    service("web", { ...GATEWAY, ...mounting("files") }),
    service("cron", mounting("files")),
    service("dns", { networkMode: "host" }),
    service("placed", { ...GATEWAY, constraints: ["mail=yes"] }),
    service("forged", { homeTie: { node: "n2", reason: "none" } }),
  ], MIGRATED);
  assert.deepEqual(services.map(({ template }) => template.homeTie?.reason), [
    "it uses host-gateway",
    "it runs together with web, which uses host-gateway",
    "it uses the host network",
    undefined,
    undefined,
  ]);
});
