import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { setImmediate } from "node:timers/promises";
import { create, fromJson, type JsonValue, toBinary } from "@bufbuild/protobuf";
import {
  ApplicationSchema,
  AppRevisionSchema,
  type AppRollout,
  AppRolloutSchema,
  FailedRevisionSchema,
  type Service,
  TakeOverSchema,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { type Record as RecordMessage, RecordSchema } from "../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { EXPORT_PORTS } from "../../runtime/mirror/requirements.ts";
import { slotId } from "../../runtime/volumes/generated_names.ts";
import { fake } from "../../tests/support/fake.ts";
import { type Address, applicationId } from "../scheduling/placement/uniqueness.ts";
import { ANN, BOB } from "../proxy/testing/users.ts";
import { memoryStore } from "../cluster/records/testing.ts";
import { toWire } from "../cluster/records/wire.ts";
import type { Register } from "../storage/volumes/core/register.ts";
import { AppChanges } from "./changes/app_changes.ts";
import type { AppChangesOptions } from "./changes/types.ts";
import { AppGarbage, type AppGarbageOptions } from "./store/app_garbage.ts";
import { INSTALLED_BASE_URL } from "../settings/definitions.ts";
import { AppStates, AppUrls } from "./status/app_states.ts";
import { AppStore } from "./store/app_store.ts";
import { BY_CLUSTER } from "./validation/token_changes.ts";
import { checkApplication } from "./validation/check_application.ts";
import {
  MAX_APP_REPLICAS,
  MAX_APPLICATIONS,
  MAX_CONTENTS,
  MAX_REVISIONS,
  MAX_SERVICES,
} from "./core/limits.ts";
import type { LiveNode } from "./core/global_services.ts";
import { begin } from "./core/next_steps.ts";
import { withoutPorts } from "./validation/take_over.ts";
import { ImageChoice } from "./versions/image_choice.ts";
import { ImageVersionRecords } from "./versions/image_version_records.ts";
import { followRollout } from "./rollout/rollout_stream.ts";
import { ServiceJobs } from "./lifecycle/service_jobs.ts";
import { ReplicaStops } from "./lifecycle/replica_stops.ts";

const imageChoice = new ImageChoice(
  {
    versions: new ImageVersionRecords(await memoryStore()),
    imageRecords: { get: () => undefined },
    images: { resolve: () => Promise.resolve("") },
    nowMs: () => 0,
  } as never,
);
const template = { imageRef: "web:1" };
const granted = () =>
  Promise.resolve({ kind: "granted" as const, describe() {}, release: () => Promise.resolve() });

function application(services: JsonValue[], name = "shop") {
  return fromJson(ApplicationSchema, { name, services });
}

function routed(route: JsonValue) {
  return { name: "web", template: { ...template, routing: { port: 80, routes: [route] } } };
}

Deno.test("rule 8: the services, replicas and contents of an application are limited", () => {
  const many = (count: number, init: Record<string, JsonValue> = {}) =>
    application(Array.from({ length: count }, (_, i) => ({ name: `s${i}`, template, ...init })));
  assert.equal(checkApplication(many(MAX_SERVICES), "deploy").length, MAX_SERVICES);
  assert.throws(() => checkApplication(many(MAX_SERVICES + 1), "deploy"), /more than 128 services/);
  assert.throws(
    () => checkApplication(many(1, { replicas: MAX_APP_REPLICAS + 1 }), "deploy"),
    /the limit is 1024/,
  );
  const contents = Array.from({ length: MAX_CONTENTS + 1 }, () => ({ digest: "" }));
  const full = create(ApplicationSchema, { ...many(1), contents: contents as never });
  assert.throws(() => checkApplication(full, "deploy"), /more than 256 configs and files/);
});

Deno.test("an invalid application is refused with the service and the reason", () => {
  const web = { name: "web", template };
  const cases: [JsonValue[], RegExp][] = [
    [[], /it has no services/],
    [[web, web], /two services have the name "web"/],
    [
      [routed({ redirects: [{ pattern: "(?=a)", location: "b" }] })],
      /service "web": the pattern of a redirect is invalid/,
    ],
    [
      [{ ...web, template: { ...routed({}).template, ports: { 8080: 80 } } }],
      /no other domains or HTTP ports/,
    ],
    [[{ ...web, name: "a/b" }], /"a\/b" is not a valid service name/],
    [[{ ...web, template: { imageRef: "?" } }], /service "web": image_ref "\?"/],
    [
      [{ ...web, dependsOn: [{ service: "db", condition: "healthy" }] }],
      /depends on "db", which does not exist/,
    ],
    [[{ ...web, dependsOn: [{ service: "web", condition: "started" }] }], /depend on each other: web → web/],
  ];
  for (const [services, reason] of cases) {
    assert.throws(() => checkApplication(application(services), 'deploy "shop"'), reason);
  }
});

Deno.test("a port that applications share cannot become the port of one of them", async () => {
  const store = new AppStore(await memoryStore());
  for (const name of ["shop", "blog"]) {
    await store.putRecord(name, { revision: "1-a", addresses: ["HTTP port/80"] } as never, BY_CLUSTER);
  }
  const ownerFor = (name: string, kind: Address["kind"]) =>
    store.owner({ kind, value: "80" }, applicationId(name))?.name;
  assert.deepEqual([ownerFor("shop", "host port"), ownerFor("blog", "host port")], ["blog", "shop"]);
  assert.equal(ownerFor("shop", "HTTP port"), undefined);
});

Deno.test("a revision with a service that has no template is unreadable", async () => {
  const store = new AppStore(await memoryStore());
  const value = create(AppRevisionSchema, { number: 1n, services: [{ replicaIds: ["a"] }] });
  await store.revisions.add("shop", { key: "1-a", value }, []);
  assert.equal(store.revisions.get("shop", "1-a"), undefined);
  assert.deepEqual(store.revisions.list("shop"), []);
});

Deno.test("a boot follows the dependencies of the revision that serves, not of a failed update", async () => {
  const store = new AppStore(await memoryStore());
  for (const [key, condition] of [["1-a", "healthy"], ["2-a", "completed"]]) {
    const { services } = application([
      { name: "db", template },
      { name: "web", template, dependsOn: [{ service: "db", condition }] },
    ]);
    const value = create(AppRevisionSchema, { services: services.map((service) => ({ service })) });
    await store.revisions.add("shop", { key, value }, []);
  }
  const conditions = () =>
    store.dependenciesOf({ application: "shop", service: "web" }).map(({ condition }) => condition);
  await store.putRecord("shop", { revision: "2-a", addresses: [] } as never, BY_CLUSTER);
  assert.deepEqual(conditions(), ["completed"]);
  const rollout = create(AppRolloutSchema, { revision: "2-a", phase: "failed", serving: "1-a" });
  await store.putRollout("shop", rollout, undefined);
  assert.deepEqual(conditions(), ["healthy"]);
});

Deno.test("rule 8: the number of applications is limited", async () => {
  const names = new Set(Array.from({ length: MAX_APPLICATIONS }, (_, i) => `app-${i}`));
  const changes = new AppChanges(fake<AppChangesOptions>({
    portAccess: { deploying: () => Promise.resolve() },
    store: { names, record: () => undefined },
    locks: { take: granted },
    volumeRecords: {},
    workloadSecrets: { check: () => Promise.resolve() },
  }));
  const deploy = changes.deploy(application([{ name: "web", template }]));
  await assert.rejects(deploy, /Cannot deploy "shop": the limit of 1024 applications is reached/);
});

function garbageOf(store: AppStore, take: AppGarbageOptions["locks"]["take"] = granted): AppGarbage {
  const core = { replicas: () => [] };
  return new AppGarbage({ nodeId: "n1", store, locks: { take }, core, nowMs: Date.now, log: silentLog });
}

function changesOf(store: AppStore, nodes: LiveNode[] = [], registers: Register[] = []): AppChanges {
  return new AppChanges(fake<AppChangesOptions>({
    portAccess: { deploying: () => Promise.resolve() },
    view: { liveNodes: () => nodes },
    urls: { arePublic: false, isPrivate: () => false },
    garbage: garbageOf(store),
    store,
    locks: { take: granted },
    core: { isStopped: () => false, replicas: () => [], nodes: () => [], hasMajority: true },
    folders: { uses: () => [] },
    volumeRecords: {
      homes: { assigned() {}, async assign() {} },
      declaredBy: () => [],
      holders: () => [],
      registers: (name) => registers.filter((each) => name === undefined || each.name === name),
    },
    dataGuard: { check: ({ services, folders }) => Promise.resolve({ services, folders, warnings: [] }) },
    defaultCopies: () => 2,
    dataHistory: { check: () => [], note: () => Promise.resolve() },
    dataImages: { noteRemoval: () => Promise.resolve(), requireNamed: () => {}, leftStopped: () => [] },
    appVolumes: { of: () => () => [], used: () => [] },
    limits: {
      refusal: () => undefined,
      check() {},
      reserve: () => Promise.resolve(new AsyncDisposableStack()),
    },
    uniqueness: { lockAll: async function* () {} },
    imageChoice,
    workloadSecrets: { check: () => Promise.resolve() },
    leftVolumes: { find: () => [] },
    preflight: {
      check: () =>
        Promise.resolve({
          plannedNodes: {},
          forcedOrders: {},
          sharedData: [],
          order: { singleWorkers: [], databases: [], sideBySide: [] },
          obstacles: new Map(),
          warnings: [],
        }),
      checkRebuilds: () => Promise.resolve([]),
    },
    nodeId: "n1",
    newId: () => crypto.randomUUID().slice(0, 8),
    nowMs: () => 0,
  }));
}

Deno.test("a scope above its share of the applications can update them, and others can deploy", async () => {
  const records = await memoryStore(), changes = changesOf(new AppStore(records));
  const deploy = (name: string, scope: string, replicas = 1) =>
    changes.deploy(application([{ name: "web", template, replicas }], name), {
      client: { name: "ci", role: "operate", scope },
    });
  await Promise.all(Array.from({ length: 255 }, (_, n) => records.put(`app/acme-${n}`, new Uint8Array())));
  await deploy("acme-last", "acme-*");
  await assert.rejects(deploy("acme-more", "acme-*"), {
    code: "exhausted",
    message: /the scope "acme-\*" has no room for more applications: it would have 257, and its share is 256/,
  });
  await deploy("blog", "blog");
  await deploy("acme-last", "acme-*", 2);
});

Deno.test("a scope at its share of the revisions loses only its own old ones", async () => {
  const records = await memoryStore(), store = new AppStore(records), changes = changesOf(store);
  const deploy = async (name: string, value: string) => {
    const services = [{ name: "web", template: { ...template, env: [`A=${value}`] } }];
    const client = { name: "ci", role: "operate", scope: name.replace(/-.*/, "-*") } as const;
    const { revision, plan } = await changes.deploy(application(services, name), { client });
    const rollout = create(AppRolloutSchema, { serving: revision });
    await records.put(`app-rollout/${name}`, toBinary(AppRolloutSchema, rollout));
    return plan.warnings.join();
  };
  for (const name of ["blog", "acme-shop"]) for (const value of ["1", "2", "3"]) await deploy(name, value);
  const large = new Uint8Array(1 << 19);
  await Promise.all(Array.from({ length: 40 }, (_, n) => records.put(`app-revision/acme-${n}/1-a`, large)));
  for (const value of ["4", "longer", "6", "7", "8"]) {
    assert.match(await deploy("acme-shop", value), /old revisions of its applications are removed/);
  }
  assert.ok(store.revisions.count("acme-shop") <= 3);
  assert.equal(store.revisions.count("blog"), 3);
  const refusal = { code: "exhausted", message: /no room for more revisions of applications/ };
  await assert.rejects(deploy("acme-shop", crypto.getRandomValues(new Uint8Array(20_000)).toHex()), refusal);
  await assert.rejects(deploy("acme-new", crypto.getRandomValues(new Uint8Array(2_000)).toHex()), refusal);
});

Deno.test("a dry run counts the ports that new mirrors need", async () => {
  const nodes = ["a", "b"].map((id) => ({ id, name: id, tags: {}, cordoned: false }));
  const copies = nodes.map(({ id }) => ({ id, nodeId: id }));
  // The mirrors leave one port, on node "a".
  const registers = Array.from({ length: 2 * EXPORT_PORTS.length - 1 }, (_, i) => {
    const holder = nodes[i % 2].id;
    return fake<Register>({ name: `old${i}`, holder, copyId: holder, mirroring: { wanted: 2, copies } });
  });
  const changes = changesOf(new AppStore(await memoryStore()), nodes, registers);
  const warnings = async (volumes: string[], volumeCopies = 0, volumeMinCopies = 0) => {
    const mounts = volumes.map((source) => ({ type: "volume", source, target: `/${source}` }));
    const copies = { volumeCopies, volumeMinCopies };
    const shop = application([{ name: "db", replicas: 1, template: { ...template, mounts, ...copies } }]);
    return (await changes.deploy(shop, { isDryRun: true })).plan.warnings.join();
  };
  assert.equal(await warnings(["old0", "old1", "new1"], 2, 1), "");
  assert.match(await warnings(["old0", "old1", "new1"], 2), /need 2 more ports/); // one is for the spare
  assert.equal(await warnings(["new1", "new2"], 1), "");
  assert.match(await warnings(["new1", "new2"], 2, 1), /need 2 more ports for mirrors, but only 1 are left/);
  assert.match(await warnings(["new1", "new2"]), /need 4 more ports for mirrors, but only 1 are left/);
});

Deno.test("only an administrator takes over the version of a tag, and later revisions keep it", async () => {
  const store = new AppStore(await memoryStore()), changes = changesOf(store);
  const wiki = (replicas: number) => application([{ name: "web", template, replicas }], "wiki");
  const digest = `sha256:${"1".repeat(64)}`, slot = slotId({ application: "wiki", service: "web", slot: 1 });
  const move = (role: "operate" | "admin", hostnames = { [slot]: "0123456789ab" }) =>
    changes.deploy(wiki(1), {
      client: { name: "ann", role },
      takeOver: create(TakeOverSchema, { imageDigests: { web: digest }, hostnames }),
    });
  await assert.rejects(move("operate"), /needs a token with the role admin/);
  await assert.rejects(move("admin", { [slot]: "db" }), /is not 12 hexadecimal digits/);
  await assert.rejects(move("admin", { other: "0123456789ab" }), /it has no slot "other"/);
  assert(store.revisions.get("wiki", (await move("admin")).revision)!.isWithheld);
  const { isWithheld, services: [web] } = store.revisions.get(
    "wiki",
    (await changes.deploy(wiki(2))).revision,
  )!;
  assert.deepEqual(
    [isWithheld, web.service.template.imageDigest, web.hostnames[web.replicaIds[0]]],
    [false, digest, "0123456789ab"],
  );
});

Deno.test("the plan of a changed password has no hash", async () => {
  const store = new AppStore(await memoryStore());
  const shop = (user: string) => application([routed({ domain: "a.test", path: "/x", users: [user] })]);
  await changesOf(store).deploy(shop(ANN));
  const { plan } = await changesOf(store).deploy(shop(BOB));
  const fields = plan.changes[0].fields.map(({ field, before, after }) => [field, before, after]);
  assert.deepEqual(fields, [["passwords", "***", "***"]]);
  assert.deepEqual(store.rulesOf("shop").revisions.flat().map(({ rules }) => rules![0].users), [[BOB]]);
});

Deno.test("stored routes that are invalid refuse their paths, and are logged once", async () => {
  const warnings: string[] = [];
  const store = new AppStore(await memoryStore(), { ...silentLog, warn: (text) => void warnings.push(text) });
  await changesOf(store).deploy(application([routed({ domain: "a.test", path: "/x" })]));
  const [{ value }] = store.revisions.list("shop");
  value.services[0].service.template.routing!.routes[0].allow = ["nowhere"];
  await store.revisions.add("shop", { key: "2-a", value }, []);
  // This revision has not arrived, so the one before it counts.
  await store.putRecord("shop", { ...store.record("shop")!, revision: "3-a" }, BY_CLUSTER);
  for (const { revisions } of [store.rulesOf("shop"), store.rulesOf("shop")]) {
    assert.deepEqual(revisions[0][0].rules!.map(({ path, isRefused }) => [path, isRefused]), [["/x", true]]);
  }
  assert.equal(warnings.length, 1);
});

Deno.test("routes are left out of a check while another engine has one of their ports", () => {
  const request = application([routed({})]).services[0].template;
  assert.deepEqual([[8080], [443]].map((ports) => withoutPorts(request, ports).routing?.port), [
    80,
    undefined,
  ]);
});

Deno.test("applications share a domain only by different paths, and only if they may", async () => {
  const store = new AppStore(await memoryStore());
  await store.putRecord(
    "shop",
    { revision: "1-a", addresses: ["domain/a.test", "path/b.test/x"] } as never,
    BY_CLUSTER,
  );
  const cases: [value: string, isFreeIfShared: boolean][] = [
    ["a.test", false],
    ["www.a.test", false],
    ["b.test/x", false],
    ["a.test/x", true],
    ["b.test", true],
    ["b.test/x/y", true],
    ["*.test/y", true],
  ];
  for (const [value, isFreeIfShared] of cases) {
    const kind = value.includes("/") ? "path" : "domain";
    const owners = [true, false].map((sharesDomain) => store.owner({ kind, value, sharesDomain }, "")?.name);
    assert.deepEqual(owners, [isFreeIfShared ? undefined : "shop", "shop"], value);
  }
});

Deno.test("a replica that is named after its id stays, and its successors inherit that name", async () => {
  const id = "0123456789ab",
    shop = (imageRef: string) => application([{ name: "mq", template: { imageRef } }]);
  const deployed = async (store: AppStore, imageRef: string) =>
    store.revisions.get("shop", (await changesOf(store).deploy(shop(imageRef))).revision)!.services[0];
  const interludes: Record<string, (store: AppStore) => Promise<unknown>> = {
    update: (store) => deployed(store, "mq:2"),
    scale: (store) => changesOf(store).scale("shop", { mq: 0 }),
    down: (store) =>
      changesOf(store).remove("shop", { removesVolumes: false }).then(() => store.forget("shop")),
  };
  for (const [name, interlude] of Object.entries(interludes)) {
    const store = new AppStore(await memoryStore());
    const { service } = await deployed(new AppStore(await memoryStore()), "mq:1");
    const value = create(AppRevisionSchema, { number: 1n, services: [{ service, replicaIds: [id] }] });
    await store.revisions.add("shop", { key: "1-a", value }, []);
    await store.putRecord("shop", { revision: "1-a", addresses: [] } as never, BY_CLUSTER);
    assert.equal((await changesOf(store).deploy(shop("mq:1"))).revision, "1-a");
    await interlude(store);
    const { replicaIds: [successor], hostnames } = await deployed(store, "mq:3");
    assert.deepEqual([successor === id, hostnames[successor]], [false, id], name);
  }
});

Deno.test("rule 8: the host names of removed applications are limited", async () => {
  const records = await memoryStore(), store = new AppStore(records);
  await Promise.all(
    Array.from({ length: MAX_APPLICATIONS }, (_, i) => records.put(`app-hostnames/a${i}`, new Uint8Array())),
  );
  await store.putHostnames("shop", { slot: "name" });
  assert.equal(records.list("app-hostnames/").length, MAX_APPLICATIONS);
});

Deno.test("names of contents depend on a secret key, and stay the same for equal data", async () => {
  const [records, other] = [await memoryStore(), await memoryStore()];
  const deploy = async (to: typeof records, text: string) => {
    const digest = createHash("sha256").update(text).digest("hex").slice(0, 32);
    const files = [{ record: `content/shop/${digest}`, target: "/a" }];
    const contents = [{ digest, data: new TextEncoder().encode(text) }];
    const shop = create(ApplicationSchema, {
      name: "shop",
      services: [{ name: "web", template: { ...template, files } }],
      contents,
    });
    const store = new AppStore(to);
    const { plan, revision } = await changesOf(store).deploy(shop);
    const [{ record }] = store.revisions.get("shop", revision)!.services[0].service.template.files;
    assert.equal(new TextDecoder().decode(to.open(to.get(record)!)), text);
    assert(!to.list("").some(({ key }) => key.includes(digest)));
    return { record, action: plan.changes[0].action };
  };
  const { record } = await deploy(records, "marker");
  assert.notEqual((await deploy(other, "marker")).record, record);
  await changesOf(new AppStore(records)).scale("shop", { web: 2 });
  await changesOf(new AppStore(records)).scale("shop", { web: 1 });
  assert.deepEqual(await deploy(records, "marker"), { record, action: "keep" });
  assert.equal((await deploy(records, "changed")).action, "update");
});

Deno.test("an application keeps a domain until no serving revision has it", async () => {
  const store = new AppStore(await memoryStore());
  const deploy = async (domain: string) => {
    const web = { name: "web", template: { ...template, ports: { 80: 80 }, domains: [domain] } };
    return (await changesOf(store).deploy(application([web]))).revision;
  };
  const end = (revision: string, phase: AppRollout["phase"], serving: string) =>
    store.putRollout(
      "shop",
      create(AppRolloutSchema, { revision, phase, serving }),
      store.rollout("shop")?.value,
    );
  const owner = () => store.owner({ kind: "domain", value: "a.example" }, applicationId("blog"))?.name;
  const first = await deploy("a.example");
  await end(first, "done", first);
  await end(await deploy("b.example"), "failed", first);
  assert.equal(owner(), "shop");
  const third = await deploy("c.example");
  await end(third, "done", third);
  assert.equal(owner(), undefined);
});

Deno.test("a rollback returns to the last settings that have worked", async () => {
  const store = new AppStore(await memoryStore());
  const changes = changesOf(store);
  const end = async (phase: AppRollout["phase"]) => {
    const { revision } = store.record("shop")!;
    const before = store.rollout("shop")?.value;
    const begun = begin(before, revision, 0);
    const serving = phase === "done" ? revision : begun.serving;
    const failures = phase === "failed"
      ? [create(FailedRevisionSchema, { revision, problem: "exit code 1" })]
      : begun.failures;
    await store.putRollout("shop", create(AppRolloutSchema, { ...begun, phase, serving, failures }), before);
  };
  const deploy = async (imageRef: string, phase: AppRollout["phase"]) => {
    await changes.deploy(application([{ name: "web", template: { imageRef } }]));
    await end(phase);
  };
  const rollback = async () => {
    await changes.rollback("shop", 0);
    await end("done");
    return store.revisions.list("shop")[0].value.services[0].service.template.imageRef;
  };
  await deploy("web:1", "done");
  await assert.rejects(changes.rollback("shop", 0), /no earlier revision with other settings/);
  await deploy("web:2", "done");
  await deploy("web:3", "failed");
  assert.equal(await rollback(), "web:2", "after a failure");
  await deploy("web:4", "rolling");
  assert.equal(await rollback(), "web:2", "during a rollout");
  await changes.deploy(application([{ name: "web", template: { imageRef: "web:2" } }]), {
    recreated: ["web"],
  });
  await end("done");
  assert.equal(await rollback(), "web:1", "past revisions with the same settings");
  const web = { name: "web", template: { imageRef: "web:1" } };
  await changes.deploy(application([web, { name: "db", template: { imageRef: "db:1" } }]));
  await end("done");
  assert.equal(await rollback(), "web:1", "to settings that only lack a service");
});

Deno.test("a token's rollback makes no node read a path that root has stopped mounting", async () => {
  for (const client of [undefined, { name: "ci", role: "operate" as const, scope: "shop" }]) {
    const store = new AppStore(await memoryStore());
    const changes = changesOf(store);
    for (const [version, sources] of [["/p/conf", "/p/keys"], ["/p/conf"]].entries()) {
      const sentMounts = sources.map((source) => ({ type: "bind", source, target: source, home: "n1" }));
      const web = { name: "web", template: { imageRef: `web:${version}` }, sentMounts };
      const { revision } = await changes.deploy(application([web]));
      const done = create(AppRolloutSchema, { revision, phase: "done", serving: revision });
      await store.putRollout("shop", done, store.rollout("shop")?.value);
    }
    await changes.rollback("shop", 1, { client });
    const { sentMounts } = store.desiredReleases("shop")[0].service;
    assert.deepEqual(sentMounts.map(({ source }) => source), client ? ["/p/conf"] : ["/p/conf", "/p/keys"]);
  }
});

Deno.test("contents of a new application survive the late removal of the earlier one", async () => {
  const [here, there] = [await memoryStore(), await memoryStore()];
  const written: RecordMessage[] = [];
  there.onWritten = (record) => written.push(create(RecordSchema, toWire(record)));
  const add = async (records: typeof here, key: string) => {
    const content = { digest: "d", data: new Uint8Array(1) } as never;
    const store = new AppStore(records);
    await store.revisions.add("shop", { key, value: create(AppRevisionSchema) }, [content]);
    await store.putRecord("shop", { revision: key } as never, BY_CLUSTER);
    return store;
  };
  const earlier = await add(there, "1-a");
  await here.merge(written.splice(0));
  await earlier.forget("shop");
  await here.merge([written.pop()!]);
  await add(here, "1-b");
  await here.merge(written);
  assert.equal(here.list("content/shop/").length, 1);
});

Deno.test("rule 8: the newest revisions of an application are kept, with their contents", async () => {
  const records = await memoryStore();
  const store = new AppStore(records);
  for (let number = 1; number <= MAX_REVISIONS + 2; number++) {
    const digest = String(number).padStart(32, "0");
    const files = [{ record: `content/shop/${digest}`, target: "/a" }];
    const service = fake<Service>({ name: "web", template: { ...template, files } });
    const previous = number === 1 ? "" : `${number - 1}-a`;
    const value = create(AppRevisionSchema, { number: BigInt(number), services: [{ service }], previous });
    await store.revisions.add("shop", { key: `${number}-a`, value }, [
      { digest, data: new Uint8Array(1) } as never,
    ]);
  }
  await store.putRecord("shop", { revision: "1-a" } as never, BY_CLUSTER);
  const changed = () => granted().then((lock) => ({ ...lock, changedOn: "n2" }));
  await garbageOf(store, changed).collect("shop");
  assert.equal(store.revisions.list("shop").length, MAX_REVISIONS + 2, "another node has just changed it");
  await garbageOf(store).collect("shop");
  const kept = store.revisions.list("shop").map(({ value }) => Number(value.number));
  assert.deepEqual(kept, [12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 1]);
  assert.equal(records.list("content/shop/").length, kept.length);
  const states = new AppStates(
    {
      store,
      imageChoice,
      core: { replicas: () => [] },
      urls: { withPrivate: () => ({}), isPrivate: () => false },
    } as never,
  );
  const changes = states.list("shop")[0].revisions.slice(-3).map(({ changes }) =>
    changes.map(({ action }) => action).join()
  );
  assert.deepEqual(changes, ["update", "", "create"], "the revision before the third is unknown");
});

Deno.test("a completed job is ready after the removal of its container", async () => {
  const store = new AppStore(await memoryStore());
  const service = fake<Service>({ name: "migrate", template });
  const value = create(AppRevisionSchema, { number: 1n, services: [{ service, replicaIds: ["a"] }] });
  await store.revisions.add("shop", { key: "1-a", value }, []);
  await store.putRecord("shop", { revision: "1-a" } as never, BY_CLUSTER);
  const done = {
    revision: "1-a",
    serving: "1-a",
    phase: "done" as const,
    servingIds: ["a"],
    completedIds: ["a"],
  };
  await store.putRollout("shop", create(AppRolloutSchema, done), undefined);
  const parts = {
    store,
    imageChoice,
    core: { replicas: () => [] },
    volumeRecords: {},
    urls: { withPrivate: () => ({}), outcome: () => ({}), isPrivate: () => false },
  };
  const [{ status, services }] = new AppStates(parts as never).list("shop");
  assert.deepEqual([status, services[0].ready], ["running", 1]);
});

Deno.test("a published port is shown at the floating address, if there is one", async () => {
  const store = new AppStore(await memoryStore());
  const publish = [{ hostPort: 81, port: 80, protocol: "tcp" }];
  const services = [{ service: { name: "web", template: { ...template, publish } }, replicaIds: ["a"] }];
  await store.revisions.add("shop", { key: "1-a", value: create(AppRevisionSchema, { services }) }, []);
  await store.putRecord("shop", { revision: "1-a" } as never, BY_CLUSTER);
  const settings = { current: { baseDomain: INSTALLED_BASE_URL } };
  const urlsWith = (floatingAddress?: string) =>
    new AppUrls({ store, manager: fake({}), settings, ownAddress: () => "10.0.0.1", floatingAddress })
      .of("shop");
  assert.deepEqual(urlsWith(), ["http://10.0.0.1:81"]);
  assert.deepEqual(urlsWith("10.0.0.100"), ["http://10.0.0.100:81"]);
});

/** Returns the parts of a node that knows the end of the first rollout of "shop", but not its revision. */
async function afterRollout() {
  const store = new AppStore(await memoryStore());
  await store.putRecord("shop", { revision: "1-a" } as never, BY_CLUSTER);
  const done = create(AppRolloutSchema, { revision: "1-a", serving: "1-a", phase: "done" });
  await store.putRollout("shop", done, undefined);
  return { store, core: { replicas: () => [] }, urls: { withPrivate: () => ({}), outcome: () => ({}) } };
}

Deno.test("an application whose revision has not arrived is not taken for one without services", async () => {
  const parts = await afterRollout() as never, { signal } = new AbortController();
  assert.equal(new AppStates(parts).list("shop")[0].status, "rolling out");
  const reason = /has not received revision 1 yet/;
  await assert.rejects(new ReplicaStops(parts).stop("shop", { services: ["web"], signal }).next(), reason);
  const job = application([{ name: "web", template }]);
  await assert.rejects(new ServiceJobs(parts).run(job, { isTemporary: true }), reason);
});

Deno.test("the end of a rollout is reported once this node routes to its replicas", async () => {
  const seen: unknown[] = [], { signal } = new AbortController();
  const manager = { syncRoutes: async () => seen.push(await setImmediate("routes")) };
  const sources = { ...await afterRollout(), watcher: { next() {} }, manager } as never;
  const change = { plan: { changes: [] }, revision: "1-a" } as never;
  for await (const { event } of followRollout("shop", change, { sources, signal })) seen.push(event?.case);
  assert.deepEqual(seen, ["plan", "routes", "outcome"]);
});

Deno.test("rule 8: an application remembers the versions of its latest tags", async () => {
  const versions = new ImageVersionRecords(await memoryStore());
  await versions.put(
    "shop",
    Array.from({ length: MAX_SERVICES }, (_, i) => ({ imageRef: `web:${i}` })) as never,
  );
  await versions.put("shop", [{ imageRef: "web:new" }] as never);
  assert.equal(versions.list("shop").length, MAX_SERVICES);
  assert.ok(versions.get("shop", "web:new"));
});
