import assert from "node:assert/strict";
import { create, type DescMessage, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { accessTable } from "../../agent/api/interceptors.ts";
import { tokenScope } from "../../agent/api/scope.ts";
import { allMethods } from "../../agent/api/testing/methods.ts";
import type { ListedInstance } from "../../agent/cluster/core/reads.ts";
import { callName } from "../../agent/rpc/access.ts";
import { limitRequest, Scope } from "../../agent/rpc/scope.ts";
import {
  NodesStateResponseSchema,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  AppFoldersSchema,
  DeployRequestSchema,
  RestoreAppRequestSchema,
  UpdateImageRequestSchema,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ListVolumesRequestSchema } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { ExecRequestSchema } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { fake } from "../support/fake.ts";
import { startNodes } from "./nodes.ts";

/** Services that nodes offer only to each other. */
const OF_NODES = [
  "BlobService",
  "CertificateOrderService",
  "CopyService",
  "DrainService",
  "FilledFileService",
  "HistoryPeerService",
  "HomeService",
  "InstanceService",
  "PortAccessService",
  "MetricsService",
  "JointService",
  "NodeGrantService",
  "NodeLogService",
  "NodeProofService",
  "NodePurgeService",
  "OffsiteNodeService",
  "UsageCopyService",
  "PeerService",
  "RecordService",
  "RegisterService",
  "RepositoryService",
  "RouteService",
  "RunVoteService",
  "SettingsPeerService",
  "SingleFileService",
  "StoredCopyService",
  "WorkerLeaseService",
  "SuccessorService",
  "TransferService",
  "LossPeerService",
  "ScopeDiskService",
  "SandboxService",
  "ConnectivityPeerService",
]
  .map((name) => `hypercore.v1.${name}`);

const features = await (async () => {
  await using cluster = await startNodes(["n1"]);
  return cluster.nodes[0].running.features;
})();
const clientApis = features.flatMap(({ clientApis = [] }) => clientApis);
const peerApis = features.flatMap(({ peerApis = [] }) => peerApis);
const TABLE = accessTable(clientApis);
const RECORDED_PEER_CALLS = new Map(
  peerApis.flatMap(({ service, recorded }) =>
    Object.entries(recorded).map(([name, rule]) => [callName(service.method[name]), rule!] as const)
  ),
);
const FIELDS = clientApis.flatMap(({ fields }) => fields);

Deno.test("every API method has a required role", async () => {
  const served = (await allMethods()).filter(({ parent }) => !OF_NODES.includes(parent.typeName));
  assert(served.length > 30);
  assert.deepEqual([...TABLE.keys()].sort(), [...new Set(served.map(callName))].sort());
});

Deno.test("the API does not start with a method that has no rule, or two", () => {
  const [api] = clientApis;
  assert.throws(() => accessTable([{ ...api, access: {} }]), /it has no access rule/);
  assert.throws(() => accessTable([api, api]), /two services have this method/);
});

Deno.test("what is recorded of a client is also recorded of another node", () => {
  const shared = /^(Backup|File|Volume|Workload)Service\//;
  // Nodes do not offer Spawn to each other.
  const recorded = [...TABLE.keys()].filter((call) =>
    shared.test(call) && TABLE.get(call)!.recorded !== undefined && call !== "WorkloadService/Spawn"
  );
  assert.deepEqual(recorded.filter((call) => !RECORDED_PEER_CALLS.has(call)), []);
});

Deno.test("recorded calls name existing methods and fields", async () => {
  for (const method of await allMethods()) {
    const call = callName(method);
    for (const recorded of [TABLE.get(call)?.recorded, RECORDED_PEER_CALLS.get(call)]) {
      for (const field of recorded?.fields ?? []) {
        assert(field in method.input.field || recorded!.isSession, `${call}: ${field}`);
      }
    }
  }
});

Deno.test("each field that a token with a scope can send has a rule", () => {
  for (const { service, access, fields: declared } of clientApis) {
    const reached = new Set<string>();
    /** Returns whether a function checks any field. */
    const visit = ({ typeName, fields }: DescMessage): boolean => {
      const [{ rules = {} } = {}, ...others] = declared.filter((each) => each.typeName === typeName);
      assert.deepEqual(others, [], `${typeName} has two lists of rules`);
      reached.add(typeName);
      assert.deepEqual(Object.keys(rules).sort(), fields.map(({ localName }) => localName).sort(), typeName);
      return fields.map(({ localName, message }) => {
        const rule = rules[localName];
        if (typeof rule === "string" && rule !== "refused") {
          assert.equal(rule, message === undefined ? "free" : "nested", `${typeName}.${localName}`);
        }
        return message !== undefined && rule !== "refused" && visit(message) || typeof rule === "function";
      }).includes(true);
    };
    for (const { localName, name, input } of service.methods) {
      const { scope } = access[localName];
      if (scope !== undefined) assert(visit(input) || scope === "any", `${name} has no check`);
    }
    assert.deepEqual(declared.filter(({ typeName }) => !reached.has(typeName)), [], service.name);
  }
});

type Fields = MessageInitShape<typeof VmSpawnRequestSchema>;

const DIGEST = `sha256:${"a".repeat(64)}`;
const GRANTS = {
  domains: ["shop.example", "*.shop.example.org"],
  ports: ["400-500", "9000"],
  images: ["web", "ghcr.example/shop/*"],
};

/** Returns a scope in a cluster whose only workload is "shop". */
function scopeOf(name: string): Scope {
  const find = (text: string) => {
    if (text !== "shop") throw new RuntimeError("not-found", "Cannot find it", { isWhole: true });
    return { workload: { id: "0123456789ab", sourceRequest: { name: text } } } as ListedInstance;
  };
  return tokenScope(
    { name: "ci", role: "operate", scope: name, grants: GRANTS },
    {
      find,
      isSchedule: (text) => text === "shop-nightly",
      isPool: (text) => text === "shop-pool",
      apps: fake({
        names: new Set<string>(),
        releases: () => [],
        shares: { require() {} },
        directories: { get: () => create(AppFoldersSchema) },
      }),
    },
  )!;
}

function limited<S extends DescMessage>(schema: S, fields: MessageInitShape<S>, scope = "shop") {
  const message = create(schema, fields);
  limitRequest(message, { schema, fields: FIELDS, scope: scopeOf(scope) });
  return message;
}

const spawn = (fields: Fields, scope = "shop") =>
  limited(VmSpawnRequestSchema, Object.assign({ name: scope, imageRef: "web:1" }, fields), scope);
const deploy = (fields: Fields) => {
  const services = [{ name: "web", template: Object.assign({ imageRef: "web:1" }, fields) }];
  return limited(DeployRequestSchema, { application: { name: "shop", services } });
};
const volume = (source: string) => ({ mounts: [{ type: "volume" as const, source }] });

/** Fields that the scope permits, similar ones that it refuses, and the error. */
const CASES: [Fields, Fields[], RegExp][] = [
  [{ domains: ["Shop.Example.", "www.shop.example"] }, [{ domains: ["blog.example"] }], /use domain "blog/],
  [
    { domains: ["*.shop.example.org", "a.shop.example.org"] },
    ["*.example.org", "*.shop.example", "a.b.shop.example.org", "ashop.example"].map((d) => ({
      domains: [d],
    })),
    /domains are limited to shop.example, \*.shop.example.org; see/,
  ],
  [
    { routing: { routes: [{ domain: "shop.example", path: "/a" }, { path: "/b" }] } },
    [{ routing: { routes: [{ domain: "shop.example" }, { domain: "blog.example", path: "/shop" }] } }],
    /use domain "blog/,
  ],
  [
    { publish: [{ hostPort: 9000, port: 1 }] },
    [{ publish: [{ hostPort: 9000, port: 1, count: 1000 }] }],
    /use host port "9\d+"/,
  ],
  [{ ports: { 80: 1, 443: 1, 9000: 1 }, ownPorts: [9000] }, [{ ports: { 8080: 1 } }], /use host port "8080"/],
  [
    { publish: [{ hostPort: 400 }, { hostPort: 500 }] },
    [{ publish: [{ hostPort: 501 }] }],
    /limited to 400-500/,
  ],
  [
    { ports: { 443: 1 } },
    [{ ownPorts: [443] }, { ownPorts: [80] }, { publish: [{ hostPort: 443, protocol: "udp" }] }],
    /can only be shared/,
  ],
  [
    { imageRef: `ghcr.example/shop/api@${DIGEST}` },
    ["ghcr.example/blog/api", "ghcr.example/shop/a/b", "ghcr.example:1/shop/a", "127.0.0.1:8001/web", "nginx"]
      .map((imageRef) => ({ imageRef })),
    /images are limited to web, ghcr.example\/shop\/\*/,
  ],
  [
    { imageRef: "hypercore.internal/shop/web" },
    [
      { imageRef: "hypercore.internal/shop-eu/web" },
      { imageRef: "hypercore.internal/blog/shop" },
      { imageRef: "hypercore.internal/shops/web" },
    ],
    /Cannot use image/,
  ],
  [
    { imageRef: "hypercore.internal/shop/web", imageDigest: DIGEST },
    [{ imageRef: "hypercore.internal/blog/web", imageDigest: DIGEST }, { imageDigest: DIGEST }],
    /Cannot use image|except for a built image/,
  ],
  [
    volume("shop.data"),
    [volume("blog.shop"), volume("blog_shop"), volume("bank-shop_data")],
    /a volume must/,
  ],
  [
    { mounts: [{ type: "tmpfs" as const }] },
    [{ mounts: [{ type: "bind" as const, source: "shop" }] }],
    /no directories/,
  ],
  [
    { networks: ["shop_a"] },
    [{ networks: ["shop-eu_a"] }, { networks: ["shop", "bank-shop_default"] }],
    /a network must/,
  ],
  [
    { secretEnv: { A: "shop_key" }, files: [{ record: "content/shop/0" }] },
    [
      { secretEnv: { A: "bank-shop" } },
      { files: [{ record: "content/blog/0" }] },
      { files: [{ record: "shop" }] },
    ],
    /a secret must/,
  ],
  [
    { dns: ["203.0.113.53"] },
    ["127.0.0.53", "0.0.0.0", "169.254.169.253", "10.0.0.2"].map((server) => ({ dns: [server] })),
    /Cannot use private name server/,
  ],
  [
    { policyJson: '{"rules": {"nodes": ["n1"]}, "permissions": {"max_cores": 1}}' },
    [
      ...["beside", "not_beside", "prefer_beside", "prefer_not_beside", "spread"]
        .map((key) => `{"rules": {"${key}": []}}`),
      '{"permissions": {"quot\\u0061s": []}}',
    ].map((policyJson) => ({ policyJson })),
    /no rules about other workloads/,
  ],
  [
    { runtime: { name: "vm", options: { provider: "firecracker" } } },
    [{ runtime: { name: "vm", options: { provider: "qemu", kernel: "/boot/vmlinuz" } } }],
    /Cannot use runtime option "kernel": with this token only the provider/,
  ],
  [
    { runtime: { name: "runsc" }, job: { attached: true } },
    [
      { runtime: { name: "runsc", options: { network: "host" } } },
      { runtime: { name: "runsc", options: { provider: "qemu" } } },
      { job: { scheduleId: "0123456789ab" } },
      { workloadId: "0123456789ab" },
      { imageDigest: DIGEST },
      { replica: { application: "blog" } },
    ],
    /Cannot set field "\w+": with this token it must be empty/,
  ],
];

Deno.test("a scope limits the fields of a spawn and of a service in the same way", () => {
  for (const send of [(fields: Fields) => spawn(fields), deploy]) {
    for (const [permitted, refused, message] of CASES) {
      send(permitted);
      for (const each of refused) {
        assert.throws(() => send(each), { code: "denied", message }, JSON.stringify(each));
      }
    }
  }
});

Deno.test("a scope's list reveals nothing about the other workloads of a node", () => {
  const node = { id: "1", name: "n1", ip: "10.0.0.1" };
  const [own, other] = ["shop", "blog"].map((name) => ({ id: name, sourceRequest: { name } }));
  const all = create(NodesStateResponseSchema, {
    states: [{
      node,
      workloads: [own, other],
      capacity: { usedMilliCpus: 1_500 },
      tags: { "hc.logs": "=s96" },
      beacon: { queueDepth: 2 },
    }],
  });
  const expected = create(NodesStateResponseSchema, { states: [{ node, workloads: [own] }] });
  assert.deepEqual(scopeOf("shop").list(all), expected);
});

Deno.test("a scope includes no schedule, whatever its name", () => {
  assert.equal(scopeOf("shop-*").workload("shop-removed"), "shop-removed");
  assert.throws(() => scopeOf("shop-*").workload("shop-nightly"), { code: "not-found" });
});

Deno.test("a scope includes longer names only with a star", () => {
  const own = ["shop", "shop_billing", "shop.a-b", "shop-20260101-120000", "shop-diverged-20260101-120000"];
  const longer = ["shop-billing", "shop-billing_data", "shop-billing.data"];
  const owned = (scope: string) =>
    [...own, ...longer, "shops", "a-shop", ""].filter((name) => scopeOf(scope).owns(name));
  assert.deepEqual(["shop", "shop-*", "shop,shop-*"].map(owned), [own, longer, [...own, ...longer]]);
});

Deno.test("a scope includes the volumes that its own images declare, and no others", () => {
  const declared = volume("shop.db..data--1");
  spawn({ name: "shop", ...declared }, "shop");
  for (const scope of ["shop-*", "shop-db"]) {
    assert.throws(() => spawn({ name: "shop-db", ...declared }, scope), /Cannot mount/);
  }
});

Deno.test("a scope limits the volumes that can be measured", () => {
  const requests = (volume: string) => [
    () => limited(ListVolumesRequestSchema, { name: volume, sizes: true }),
  ];
  for (const send of ["shop.data", "shop_x"].flatMap(requests)) send();
  for (
    const send of ["", "shop-eu.data", "shops.data", "blog.shop", "blog_shop", "bank-shop.data"].flatMap(
      requests,
    )
  ) {
    assert.throws(send, { code: "denied" });
  }
});

Deno.test("a copy of data needs both applications in the scope", () => {
  const restore = (application: string, from: string) =>
    limited(RestoreAppRequestSchema, { application, from });
  assert.equal(restore("shop", "").application, "shop");
  assert.throws(() => restore("shop", "blog"), { code: "denied" });
  assert.throws(() => restore("blog", "shop"), { code: "denied" });
});

Deno.test("an update is limited to the workloads and images of the scope", () => {
  const update = (id: string, imageRef: string) => limited(UpdateImageRequestSchema, { id, imageRef });
  assert.equal(update("shop", "web:2").id, "0123456789ab");
  assert.throws(() => update("blog", "web:2"), { code: "not-found" });
  assert.throws(() => update("shop", "nginx"), { code: "denied" });
});

Deno.test("a scope applies to the start of a session, and to request ids", () => {
  const exec = (id: string) => limited(ExecRequestSchema, { request: { case: "start", value: { id } } });
  exec("shop");
  assert.throws(() => exec("blog"), { code: "not-found" });
  assert.equal(spawn({ requestId: "a" }, "schedule").requestId, "scope/schedule/a");
});

Deno.test("a token with a scope cannot send fields that the agent does not know", () => {
  const schema = VmSpawnRequestSchema;
  // Field 99 with the value 1.
  const message = fromBinary(schema, new Uint8Array([...toBinary(schema, spawn({})), 0x98, 0x06, 1]));
  assert.throws(
    () => limitRequest(message, { schema, fields: FIELDS, scope: scopeOf("shop") }),
    /"VmSpawnRequest.99"/,
  );
});
